// SPDX-License-Identifier: Apache-2.0
// A rate limiter: a bucket of tokens for each customer.
import { command, refuse, table } from 'lockstep-machine';
import * as z from 'zod';

interface Account {
  id: string;
  perSecond: number;
  burst: number;
  centsPer1000: number;
  periodMs: number;
  milliTokens: number;
  filledMs: number;
  units: number;
  totalUnits: number;
  invoices: number;
}
export const accounts = table<Account>();

export const setPlan = command(
  z.object({ customer: z.string(), perSecond: z.int().positive() }),
  ({ customer, perSecond }) => {
    accounts.put({
      id: customer,
      perSecond,
      burst: perSecond,
      centsPer1000: 5,
      periodMs: 3_600_000,
      milliTokens: 0,
      filledMs: 0,
      units: 0,
      totalUnits: 0,
      invoices: 0,
    });
  },
);

export const consume = command(
  z.object({ customer: z.string().max(64), units: z.int().positive() }),
  ({ customer, units }) => {
    const account = accounts.get(customer) ?? refuse('no such customer');
    const now = Date.now();
    const wanted = units * 1000;
    account.milliTokens = Math.min(
      account.burst * 1000,
      account.milliTokens + (now - account.filledMs) * account.perSecond,
    );
    account.filledMs = now;
    const allowed = account.milliTokens >= wanted;
    if (allowed) {
      account.milliTokens -= wanted;
      account.units += units;
      account.totalUnits += units;
    }
    accounts.put(account);
    return {
      allowed,
      remaining: Math.floor(account.milliTokens / 1000),
      retryAfterMs: allowed ? 0 : Math.ceil((wanted - account.milliTokens) / account.perSecond),
    };
  },
);
