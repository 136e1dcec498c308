// SPDX-License-Identifier: Apache-2.0
// Simulations of two external services. Real ones would store this state durably.
import { randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

export const bank = {
  payments: new Map(),
  async charge(idempotencyKey, card, cents) {
    await sleep(1000);
    if (!/^(\d ?){16}$/.test(card)) return { why: 'a card number has 16 digits' };
    if (card.endsWith('0002')) return { why: 'the bank has declined this card' };

    // A repeated key charges nothing, and returns the first payment.
    if (!this.payments.has(idempotencyKey)) {
      const payment = randomInt(1e5, 1e6);
      this.payments.set(idempotencyKey, { payment, cents });
      console.log(`The bank has charged €${(cents / 100).toFixed(2)} as payment ${payment}.`);
    }
    return this.payments.get(idempotencyKey);
  },
};

export const printer = {
  highestToken: 0,
  printed: new Map(),
  async print(token, idempotencyKey, seat) {
    await sleep(20);

    // Fencing: a lower token comes from a worker that has lost the lock.
    if (token < this.highestToken)
      throw new Error(`the printer has seen the token ${this.highestToken}, and refuses ${token}`);

    this.highestToken = token;
    this.printed.set(idempotencyKey, seat);
  },
};
