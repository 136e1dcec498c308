// SPDX-License-Identifier: Apache-2.0
// Stand-ins for two services outside the cluster. Real services would keep these facts on their own disks.
import { randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

export const bank = {
  payments: new Map(),
  async charge(idempotencyKey, card, cents) {
    await sleep(1000);
    if (!/^(\d ?){16}$/.test(card)) return { why: 'a card number has 16 digits' };
    if (card.endsWith('0002')) return { why: 'the bank has declined this card' };
    if (!this.payments.has(idempotencyKey)) this.payments.set(idempotencyKey, { payment: randomInt(1e5, 1e6), cents });
    return this.payments.get(idempotencyKey);
  },
};

export const printer = {
  highestToken: 0,
  printed: new Map(),
  async print(token, idempotencyKey, seat) {
    await sleep(20);
    if (token < this.highestToken)
      throw new Error(`the printer has seen the token ${this.highestToken}, and refuses ${token}`);
    this.highestToken = token;
    this.printed.set(idempotencyKey, seat);
  },
};
