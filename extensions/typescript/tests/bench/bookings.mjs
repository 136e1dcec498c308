// SPDX-License-Identifier: Apache-2.0
// bookings.mjs ENDPOINTS ROOMS CLIENTS SECONDS - each client books an hour in a random room of examples/rooms, again
// and again. Prints the throughput as JSON.
import { Client, Machine, Refused } from 'lockstep-client';

const [endpoints, ...numbers] = process.argv.slice(2);
const [rooms, clients, seconds] = numbers.map(Number);
const HOUR = 3_600_000;
const FIRST = Date.UTC(2100, 0);
const WARM_UP_MS = 1000;
const TAKEN = 1; // the code of refuse() in `book`

const machine = new Machine(new Client(endpoints));
const begin = performance.now() + WARM_UP_MS;
const end = begin + 1000 * seconds;
const below = (count) => Math.floor(Math.random() * count);
let answered = 0;

async function bookUntilEnd() {
  while (performance.now() < end) {
    const from = new Date(FIRST + HOUR * below(3e6));
    try {
      await machine.command('book', { room: `room ${below(rooms)}`, user: 'ada', from, minutes: 60, weeks: 1 });
    } catch (error) {
      if (!(error instanceof Refused && error.code === TAKEN)) throw error;
    }

    const now = performance.now();
    if (now > begin && now < end) answered++;
  }
}

await Promise.all(Array.from({ length: clients }, bookUntilEnd));
console.log(JSON.stringify({ rate: answered / seconds }));
process.exit();
