// SPDX-License-Identifier: Apache-2.0
// A small client of a lockstep cluster on grpc-js: propose, query and watch, redirects followed, every command applied once.
// The client opens a session and numbers the commands. A command with an unknown outcome is resent with the same number
// to the current leader; the cluster applies the command once and repeats the first answer. So OutcomeUnknown is left
// for commands that have no answer at the timeout. Only the trailer `lockstep-outcome: not-appended` proves that an
// attempt is in no log. Many commands may run at a time; their order is not kept.
'use strict';

const fs = require('fs');
const path = require('path');
const grpc = require('@grpc/grpc-js');
const loader = require('@grpc/proto-loader');
const { Identity } = require('./identity');

// The proto files are beside this file if the example was copied, and otherwise in lockstep's tree.
const proto = ['proto', '../../proto'].map((folder) => path.join(__dirname, folder)).find(fs.existsSync);
if (proto === undefined) {
  console.error(`lockstep's proto files are missing: copy the folder proto/ of its tree to ${__dirname}`);
  process.exit(1);
}
const definition = loader.loadSync('lockstep/v1/lockstep.proto', {
  includeDirs: [proto],
  longs: String, // positions are 64 bits; a field's name is in camel case here: maxStalenessMs
  enums: String,
  defaults: true,
});
const v1 = grpc.loadPackageDefinition(definition).lockstep.v1;

const OPTIONS = { 'grpc.enable_retries': 0 }; // this client does its own retries
const ATTEMPT = 2000; // milliseconds to wait for an answer before trying another node
const SILENCE = 3000; // milliseconds after which a watch leaves a node that sends nothing
const WATCHES_MAX = 1000; // a connection carries 1,024 calls, and commands need some of them
const FINAL = [grpc.status.INVALID_ARGUMENT, grpc.status.UNIMPLEMENTED, grpc.status.OUT_OF_RANGE,
  grpc.status.ALREADY_EXISTS, grpc.status.NOT_FOUND]; // a retry would be refused too

class NotApplied extends Error {} // the command was surely not applied, or the query was not answered
class Skipped extends NotApplied {} // the command breaks the machine, so no replica applies it: do not send it again
class HandshakeFailed extends NotApplied {} // no endpoint can be used, and TLS is a cause
class Denied extends NotApplied {} // the name in the client's certificate lacks a permission
class OutcomeUnknown extends Error {} // timeout or end of session: the command may be applied, now or later
class ReplyGone extends Error {} // the command was applied once, but the cluster no longer keeps the reply
class Refused extends Error { // the machine refused the request with its own code
  constructor(code, reply) {
    super(`refused with code ${code}: ${reply}`);
    this.code = code;
    this.reply = reply;
  }
}

const SHUT_OUT = { [grpc.status.PERMISSION_DENIED]: Denied,
  [grpc.status.UNAUTHENTICATED]: HandshakeFailed }; // we sent plain text

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

class Gone extends Error { // no node keeps the next event of a watch: read the state anew, and begin another watch
  constructor(oldest) {
    super(`the events are no longer kept; the oldest position is ${oldest}`);
    this.oldest = String(oldest);
  }
}

class Attempts { // the result of the attempts to send one request so far
  unsure = false; // an attempt may have been appended
  lost = 0; // how many nodes were lost while they had the request
  failed = new Map(); // endpoints that failed since the last connection, each with its problem with TLS, if any
  why = 'no endpoint answers';
}

// Events for one `for await`, in order and each once. `bookmark` is the place after the last event that was taken.
class Watch {
  constructor(client, request, bookmark) {
    Object.assign(this, { client, request, bookmark, call: null, attempts: 0, closed: false });
  }

  async* [Symbol.asyncIterator]() {
    try {
      for (let response = this.first; response && !this.closed; response = await this.response(Infinity)) {
        for (const event of response.events) {
          this.bookmark = { clusterId: response.next.clusterId, position: event.position, number: event.number + 1 };
          yield event;
        }
        this.bookmark = response.next;
      }
    } finally {
      this.close();
    }
  }

  close() {
    this.closed = true;
    this.client.watches.delete(this);
    if (this.call) this.call.cancel();
  }

  // Resolves to the next response of the running call, or of a new call to the next node; to nothing if that node fails.
  async receive(attempts) {
    if (this.call === null) {
      const { endpoints } = this.client;
      const stub = await this.client.connected(endpoints[this.attempts++ % endpoints.length], 1000, attempts);
      if (stub === null || this.closed) return null;
      this.call = stub.Watch({ ...this.request, start: this.bookmark });
      this.responses = this.call[Symbol.asyncIterator]();
    }
    const timer = setTimeout(() => this.call.cancel(), SILENCE);
    return (await this.responses.next().finally(() => clearTimeout(timer))).value;
  }

  // Resolves to the next response from any node; to null if the watch was closed.
  async response(end) {
    const attempts = new Attempts();
    const refusals = []; // of the position
    while (!this.closed) {
      try {
        const response = await this.receive(attempts);
        if (response && response.events.length === 0) this.bookmark = response.next;
        if (response) return response;
      } catch (error) {
        if (error instanceof HandshakeFailed) throw error;
        if (error.code in SHUT_OUT) throw new SHUT_OUT[error.code](error.details);
        attempts.why = error.message;
        if (error.code === grpc.status.OUT_OF_RANGE) { // another node may keep more, so wait a while for it
          const count = this.client.endpoints.length;
          const oldest = BigInt(error.metadata.get('lockstep-position')[0]);
          refusals.push({ node: this.attempts % count, oldest, time: Date.now() });
          const isLate = refusals.length > count && Date.now() - refusals[0].time >= SILENCE;
          if (isLate || new Set(refusals.map((r) => r.node)).size === count) {
            throw new Gone(refusals.map((r) => r.oldest).reduce((a, b) => (a < b ? a : b)));
          }
        } else if (FINAL.includes(error.code)) {
          throw new NotApplied(attempts.why);
        }
      }
      this.call = null;
      if (Date.now() >= end) throw new NotApplied(attempts.why);
      await sleep(50);
    }
    return null;
  }
}

class Client {
  // endpoints: ['HOST:PORT', ...]; timeout: milliseconds for one call, everything included
  // files: the paths {ca, certificate, key} for TLS; default: $LOCKSTEP_CA, $LOCKSTEP_CERTIFICATE, $LOCKSTEP_KEY
  // files.nodeUris: "URI,..." for nodes whose certificates name no host; default: $LOCKSTEP_NODE_URIS
  constructor(endpoints, timeout = 10000, files = {}) {
    this.identity = new Identity(files);
    this.endpoints = endpoints;
    this.timeout = timeout;
    this.current = endpoints[0];
    this.stubs = new Map();
    this.retired = []; // the stubs with the previous certificate, which may still carry calls
    this.watches = new Set();
    this.named = null; // the leader that a node named most recently
    this.forwards = false; // true if the leader is unreachable, so another node must forward requests
    this.session = null; // a promise of {id, window, next, running, waiting, timer}
  }

  // Apply a command exactly once. Resolves to {reply, index, position, durability}.
  async propose(command) {
    const end = Date.now() + this.timeout;
    for (;;) {
      const attempts = new Attempts();
      const { session, seq } = await this.number(end);
      try {
        const request = { command: Buffer.from(command), session: session.id, seq: String(seq) };
        const response = await this.run('Propose', request, end, attempts);
        session.used = Date.now();
        return this.answer(response);
      } catch (error) {
        if (error instanceof Refused || error instanceof NotApplied) throw error;
        if (error.code === grpc.status.ALREADY_EXISTS) throw new ReplyGone(attempts.why);
        if (error.code === grpc.status.NOT_FOUND) {
          this.ended(session);
          if (!attempts.unsure) continue; // the command was surely not applied: retry in a new session
        }
        throw attempts.unsure ? new OutcomeUnknown(attempts.why) : new NotApplied(attempts.why);
      } finally {
        session.running.delete(seq);
        session.waiting.splice(0).forEach((wake) => wake());
      }
    }
  }

  // Read the machine's state, linearizably by default. Any node answers 'CONSISTENCY_FOLLOWER' (also linearizable),
  // 'CONSISTENCY_BOUNDED_STALE' with maxStalenessMs, and 'CONSISTENCY_LOCAL'. after: an earlier answer; the read sees a
  // state at least as new, even on a node that lags. Throws NotApplied if the cluster was recovered or restored since
  // that answer, because earlier writes may be missing.
  async query(text, consistency = 'CONSISTENCY_LINEARIZABLE', maxStalenessMs = 0, after = {}) {
    const attempts = new Attempts();
    try {
      const request = { query: Buffer.from(text), consistency, maxStalenessMs,
        minIndex: after.index, clusterId: after.clusterId }; // an index is valid in one cluster only
      return this.answer(await this.run('Query', request, Date.now() + this.timeout, attempts));
    } catch (error) {
      throw error instanceof Refused || error instanceof NotApplied ? error : new NotApplied(attempts.why);
    }
  }

  // Resolves to a Watch of the events whose names begin with `prefix`, once a node serves it. start: a bookmark; null =
  // from now on. exact: `prefix` is a whole name. The watch goes on at the other endpoints if a node fails. It throws
  // Gone or NotApplied.
  async watch(prefix = '', start = null, commands = false, exact = false) {
    if (this.watches.size >= WATCHES_MAX) {
      throw new NotApplied(`this client has ${WATCHES_MAX} watches; close one, or open another client`);
    }
    const watch = new Watch(this, { prefix: Buffer.from(prefix), commands, exact }, start);
    this.watches.add(watch);
    watch.first = await watch.response(Date.now() + this.timeout).catch((error) => {
      watch.close();
      throw error;
    });
    return watch;
  }

  async close() {
    for (const watch of this.watches) watch.close();
    const session = await Promise.resolve(this.session).catch(() => null);
    if (session) {
      this.ended(session);
      await this.run('CloseSession', { session: session.id }, Date.now() + 1000, new Attempts()).catch(() => {}); // or it expires
    }
    for (const stub of [...this.stubs.values(), ...this.retired]) stub.close();
  }

  answer(response) {
    if (response.code !== 0) throw new Refused(response.code, response.reply.toString());
    return response;
  }

  // Returns the session and the next seq. Seq s waits until all commands at or below s - window are answered.
  async number(end) {
    for (;;) {
      if (this.session === null) this.session = this.open(end);
      const opening = this.session;
      let session;
      try {
        session = await opening;
      } catch (error) {
        if (this.session === opening) this.session = null;
        throw error;
      }
      const [lowest] = session.running; // seqs are added in ascending order
      if (lowest === undefined || session.next - lowest < session.window) {
        const seq = session.next++;
        session.running.add(seq);
        return { session, seq };
      }
      await new Promise((wake) => session.waiting.push(wake));
    }
  }

  // Open a session. A retry may open two, which is harmless: the unused session expires.
  async open(end) {
    const attempts = new Attempts();
    const opened = await this.run('OpenSession', {}, end, attempts).catch((error) => {
      throw error instanceof NotApplied ? error : new NotApplied(attempts.why);
    });
    const session = { id: opened.session, window: opened.window, next: 1, running: new Set(), waiting: [], used: Date.now() };
    const third = opened.expiryMs / 3;
    session.timer = setInterval(() => {
      if (Date.now() < session.used + third) return;
      this.run('KeepAlive', { session: session.id }, Date.now() + third, new Attempts())
        .then(() => { session.used = Date.now(); }, () => {}); // the next propose notices the failure
    }, third / 4);
    session.timer.unref();
    return session;
  }

  ended(session) {
    clearInterval(session.timer);
    if (session.gone) return;
    session.gone = true;
    this.session = null;
  }

  renewed(ageMs) {
    if (!this.identity.renew(ageMs)) return false;
    for (const stub of this.retired) stub.close();
    this.retired = [...this.stubs.values()];
    this.stubs.clear();
    return true;
  }

  // Resolves to a stub with a ready channel, or to null. A channel that has failed keeps dialling for the next attempt.
  async dial(endpoint, end) {
    if (!this.stubs.has(endpoint)) this.stubs.set(endpoint, this.identity.stub(v1.Lockstep, endpoint, OPTIONS));
    const stub = this.stubs.get(endpoint);
    const { IDLE, CONNECTING, READY } = grpc.connectivityState;
    for (;;) {
      const state = stub.getChannel().getConnectivityState(true);
      if (state !== IDLE && state !== CONNECTING) return state === READY ? stub : null;
      const late = await new Promise((resolve) => stub.getChannel().watchConnectivityState(state, end, resolve));
      if (late) return null;
    }
  }

  // Like dial(), but may throw HandshakeFailed. After a failure here, the request was surely not sent.
  async connected(endpoint, ms, attempts) {
    const end = Date.now() + ms;
    this.renewed(1000);
    const stub = await this.dial(endpoint, end);
    if (stub || this.renewed(0)) {
      attempts.failed.clear();
      return stub;
    }
    const left = end - Date.now();
    attempts.failed.set(endpoint, left > 0 && await this.identity.diagnose(endpoint, left));
    const cause = [...attempts.failed].find(([, why]) => why)?.join(': TLS: ');
    attempts.why = cause ?? `${endpoint}: cannot be reached`;
    if (cause && this.endpoints.every((e) => attempts.failed.has(e)) && !attempts.unsure) throw new HandshakeFailed(cause);
    return null;
  }

  // Switch to the named leader, or else to the next node. Does nothing if `from` is no longer the current node.
  pass(from, leader) {
    if (this.current !== from) return;
    if (leader && leader !== from) this.current = this.named = leader;
    else this.current = this.endpoints[(this.endpoints.indexOf(from) + 1) % this.endpoints.length];
  }

  // Send the request until it is answered. Every request must be safe to repeat, so commands are numbered.
  async run(method, request, end, attempts) {
    let pause = 10;
    while (Date.now() < end) {
      const endpoint = this.current;
      const stub = await this.connected(endpoint, Math.min(1000, end - Date.now()), attempts);
      if (stub === null) {
        if (endpoint === this.named) this.forwards = true;
        this.pass(endpoint);
        await sleep(50);
        continue;
      }
      const metadata = new grpc.Metadata();
      if (!this.forwards) metadata.set('lockstep-forward', 'no'); // a follower names the leader instead
      const deadline = Math.min(end, Date.now() + ATTEMPT);
      const [error, response] = await new Promise((resolve) =>
        stub[method](request, metadata, { deadline }, (e, r) => resolve([e, r])));
      if (!error) return response;
      const trailer = (name) => error.metadata && error.metadata.get(name)[0];
      attempts.why = `${endpoint}: ${error.details}`;
      if (trailer('lockstep-outcome') === 'skipped') throw new Skipped(attempts.why);
      if (FINAL.includes(error.code) || trailer('lockstep-cause') === 'machine') throw error;
      if (trailer('lockstep-outcome') !== 'not-appended') {
        attempts.unsure = true;
        const isLost = [grpc.status.UNAVAILABLE, grpc.status.ABORTED].includes(error.code);
        if (isLost) attempts.lost++;
      }
      if (error.code in SHUT_OUT) throw attempts.unsure ? error : new SHUT_OUT[error.code](attempts.why);
      if (method === 'Query' && attempts.lost === 2) {
        attempts.why = 'two nodes were lost while they had this query: it may be what ends them';
        throw error;
      }
      if (error.code === grpc.status.RESOURCE_EXHAUSTED) {
        if (!trailer('lockstep-retry-after-ms')) throw error; // the request is too large
        await sleep(Number(trailer('lockstep-retry-after-ms')));
      } else {
        this.forwards = false; // the leader may have changed
        this.pass(endpoint, trailer('lockstep-leader'));
      }
      await sleep(pause);
      pause = Math.min(pause * 2, 160);
    }
    throw new Error(attempts.why);
  }
}

module.exports = { Client, Denied, Gone, HandshakeFailed, NotApplied, OutcomeUnknown, ReplyGone, Refused, Skipped };
