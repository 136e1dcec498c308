// SPDX-License-Identifier: Apache-2.0
// TLS: reads the certificate files, and explains why a handshake has failed.
'use strict';

const { X509Certificate } = require('node:crypto');
const { once } = require('node:events');
const fs = require('node:fs');
const net = require('node:net');
const tls = require('node:tls');
const { isDeepStrictEqual } = require('node:util');

const CAUSES = {
  // by the end of OpenSSL's name for the error
  WRONG_VERSION_NUMBER: 'the other end answered TLS with plain text; turn TLS on at both ends or at neither',
  UNKNOWN_CA: "the other end does not trust the CA of our certificate ({}); make one with the cluster's CA",
  CERTIFICATE_EXPIRED: "the other end rejected our certificate ({}) as expired; renew it with 'lockstep cert'",
  HANDSHAKE_FAILURE: 'the other end expects another cluster than our certificate names ({}); check the address',
  BAD_CERTIFICATE: 'the other end rejected our certificate ({}); check the clocks',
  UNSUPPORTED_CERTIFICATE:
    "the other end rejected our certificate ({}); list its certificate_name, or use 'lockstep cert client'",
};

function describe(/** @type {Buffer} */ bytes) {
  const { subject, subjectAltName, validFrom, validTo } = new X509Certificate(bytes);
  const name = subjectAltName?.match(/lockstep:[^,]*/)?.[0] ?? subjectAltName ?? subject;
  const date = (/** @type {string} */ text) => `${new Date(text).toISOString().slice(0, 19).replace('T', ' ')} UTC`;
  return `${name}, valid ${date(validFrom)} to ${date(validTo)}`;
}

/** The files of a client. A path that is not given comes from the environment. Without any file: plain text. */
class Identity {
  /** @param {import('./api').ClientOptions} options */
  constructor({
    ca = process.env.LOCKSTEP_CA,
    certificate = process.env.LOCKSTEP_CERTIFICATE,
    key = process.env.LOCKSTEP_KEY,
    nodeUris = process.env.LOCKSTEP_NODE_URIS,
  }) {
    if ((certificate || key) && !(ca && certificate && key))
      throw new Error('TLS: a certificate needs its key and the CA; name all three files');
    if (nodeUris && !ca) throw new Error("TLS: the nodes' URIs need a CA file; name it");

    this.paths = [ca, certificate, key];
    this.nodeUris = nodeUris;
    try {
      this.read();
    } catch (error) {
      const { message } = /** @type {Error} */ (error);
      throw new Error(`TLS: ${ca}, ${certificate} and ${key} cannot be used: ${message}`, { cause: error });
    }
  }

  read() {
    this.readAt = performance.now();
    const [ca, cert, key] = this.paths.map((path) => (path ? fs.readFileSync(path) : undefined));
    if (!ca || isDeepStrictEqual({ ca, cert, key }, this.content)) return false;

    describe(ca); // throws if the file has no certificate, which createSecureContext() would accept

    // Every CA of the file is trusted, also an intermediate CA.
    this.context = tls.createSecureContext({ ca, cert, key, allowPartialTrustChain: true });
    this.content = { ca, cert, key };
    return true;
  }

  /**
   * Reload the files unless they were read within the last `ageMs`. Returns whether they have changed.
   * @param {number} ageMs
   */
  renew(ageMs) {
    try {
      return performance.now() >= (this.readAt ?? 0) + ageMs && this.read();
    } catch {
      return false; // the files are half replaced, so the previous content stays
    }
  }

  /**
   * Returns an error unless the certificate has one of nodeUris or, without these, the dialled host. As in gRPC's other
   * libraries, the common name counts only without alternative names. Node.js escapes a comma inside a name.
   * @param {string} host
   * @param {tls.PeerCertificate} certificate
   */
  checkNode(host, certificate) {
    const names = certificate.subjectaltname;
    if (!this.nodeUris)
      return tls.checkServerIdentity(
        host,
        names ? { ...certificate, subject: { ...certificate.subject, CN: '' } } : certificate,
      );

    if (this.nodeUris.split(',').some((uri) => names?.split(', ').includes(`URI:${uri}`))) return undefined;
    return new Error(`name mismatch: it has none of the URIs ${this.nodeUris}`);
  }

  /**
   * Resolves to the socket with TLS, or to the same socket. In TLS 1.3, a rejection of our certificate arrives later,
   * as an error.
   * @param {net.Socket} socket
   * @param {string} host
   * @param {AbortSignal} signal
   */
  async secure(socket, host, signal) {
    if (!this.context) return socket;

    // Node.js still verifies the certificate, and `authorized` is checked below. Rejecting it here would close the
    // socket before the certificate can be read for the error message.
    const secure = tls.connect({
      socket,
      servername: net.isIP(host) ? undefined : host,
      secureContext: this.context,
      ALPNProtocols: ['h2'],
      checkServerIdentity: (_, certificate) => this.checkNode(host, certificate),
      rejectUnauthorized: false,
    });
    secure.on('error', () => {});
    await once(secure, 'secureConnect', { signal });

    if (secure.authorized) return secure;
    throw Object.assign(new Error(), {
      tlsCause:
        `we do not trust the other end's certificate (${describe(secure.getPeerCertificate().raw)}) ` +
        `with the CA file ${this.paths[0]}: ${secure.authorizationError}`,
    });
  }

  /**
   * The cause of a failed dial; nothing if TLS is not the problem.
   * @param {{code?: unknown, tlsCause?: string}} error
   */
  explain({ code, tlsCause }) {
    const [, cause] = Object.entries(CAUSES).find(([end]) => String(code).endsWith(end)) ?? [];
    return tlsCause ?? cause?.replace('{}', this.content?.cert ? describe(this.content.cert) : 'none');
  }
}

exports.Identity = Identity;
