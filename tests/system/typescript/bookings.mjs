// SPDX-License-Identifier: Apache-2.0
// bookings.mjs SYSTEM ADDRESS ROOMS CLIENTS SECONDS - for the benchmark: each client books an hour in a random room,
// again and again. With 0 clients, gives each room 100 bookings instead, because PostgreSQL's transactions conflict
// whenever they meet in a page of an index. Prints the figures as JSON. PostgreSQL does what `book` of examples/rooms
// does: it looks for an overlap, and stores a booking and a reminder.
import { Client, Machine, Refused } from 'lockstep-client';
import pg from 'pg';

const [system, address, ...numbers] = process.argv.slice(2);
const [rooms, clients, seconds] = numbers.map(Number);
const HOUR = 3_600_000;
const FIRST = Date.UTC(2100, 0);
const WARM_UP_MS = 1000;

const FIND = 'SELECT ends > $2 AS overlaps FROM bookings WHERE room = $1 AND begins < $3 ORDER BY begins DESC LIMIT 1';
const INSERT = `WITH booking AS (INSERT INTO bookings (room, begins, ends, person) VALUES ($1, $2, $3, 'ada') RETURNING *),
  reminder AS (INSERT INTO reminders SELECT id, begins - interval '10 minutes' FROM booking) SELECT * FROM booking`;
const SCHEMA = `
  CREATE TABLE bookings (id bigserial PRIMARY KEY, room text, begins timestamptz, ends timestamptz, person text);
  CREATE INDEX by_room ON bookings (room, begins);
  CREATE INDEX by_end ON bookings (ends);
  CREATE TABLE reminders (booking bigint PRIMARY KEY, due timestamptz);
  CREATE INDEX by_time ON reminders (due);
  CREATE FUNCTION book(text, timestamptz, timestamptz) RETURNS SETOF bookings LANGUAGE plpgsql AS $$
    BEGIN IF (${FIND}) THEN RETURN; END IF; RETURN QUERY ${INSERT}; END $$`;
let retries = 0;

async function connect() {
  const connection = new pg.Client(`postgres://postgres@${address}/postgres`);
  await connection.connect();
  return connection;
}

const transactions = {
  async statements(connection, values) {
    await connection.query('BEGIN');
    if (!(await connection.query({ name: 'find', text: FIND, values })).rows[0]?.overlaps)
      await connection.query({ name: 'insert', text: INSERT, values });
    await connection.query('COMMIT');
  },
  function: (connection, values) => connection.query({ name: 'book', text: 'SELECT * FROM book($1, $2, $3)', values }),
};

async function prepare() {
  if (system !== 'lockstep') {
    return (await connect()).query(`${SCHEMA}; SELECT count(*)
      FROM generate_series(0, ${rooms - 1}) number, generate_series(timestamptz '2090-01-01', '2090-01-01'::date + 693, '1 week') day,
      book('room ' || number, day, day + interval '1 hour'); ANALYZE`);
  }
  const machine = new Machine(new Client(address));
  for (let at = 0; at < 2 * rooms; at++) {
    await machine.command('book', {
      room: `room ${at >> 1}`,
      user: 'ada',
      from: new Date(Date.UTC(2090 + (at % 2), 0)),
      minutes: 60,
      weeks: 50,
    });
  }
}

/** Returns a function that books, for each client. */
async function open() {
  if (system === 'lockstep') {
    const machine = new Machine(new Client(address));
    return Array(clients).fill((room, from) =>
      machine.command('book', { room, user: 'ada', from, minutes: 60, weeks: 1 }).catch((error) => {
        if (!(error instanceof Refused && error.code === 1)) throw error;
      }),
    );
  }
  return (await Promise.all(Array.from({ length: clients }, connect))).map((connection) => async (room, from) => {
    for (; ; retries++) {
      try {
        return await transactions[system](connection, [room, from, new Date(+from + HOUR)]);
      } catch (error) {
        if (error.code !== '40001') throw error; // a serialization failure
        if (system === 'statements') await connection.query('ROLLBACK');
      }
    }
  });
}

if (clients === 0) await prepare().then(() => process.exit());
const bookers = await open();
const begin = performance.now() + WARM_UP_MS;
const end = begin + 1000 * seconds;
const tookMs = [];
const below = (count) => Math.floor(Math.random() * count);
setTimeout(() => {
  retries = 0;
}, WARM_UP_MS);
await Promise.all(
  bookers.map(async (book) => {
    for (let sent; (sent = performance.now()) < end;) {
      await book(`room ${below(rooms)}`, new Date(FIRST + HOUR * below(3e6)));
      const now = performance.now();
      if (now > begin && now < end) tookMs.push(now - sent);
    }
  }),
);
tookMs.sort((a, b) => a - b);
const quantile = (share) => tookMs[Math.floor(share * tookMs.length)];
console.log(
  JSON.stringify({
    rate: tookMs.length / seconds,
    p50: quantile(0.5),
    p99: quantile(0.99),
    retries: retries / tookMs.length,
  }),
);
process.exit();
