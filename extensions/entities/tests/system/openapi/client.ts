// SPDX-License-Identifier: Apache-2.0
// client.ts - uses board.c through the types that openapi-typescript has generated. It prints "ok" at the end.
import { EventSource } from 'eventsource';
import createClient from 'openapi-fetch';
import type { components, paths } from './board.js';

declare const process: { argv: string[] };
type Note = components['schemas']['note.entity'];

const baseUrl = process.argv[2];
const client = createClient<paths>({ baseUrl });
const params = { path: { key: '50% of a/b {ü}?' } };

function same<T>(found: T, wanted: T) {
  if (JSON.stringify(found) !== JSON.stringify(wanted))
    throw new Error(`${JSON.stringify(found)} is not ${JSON.stringify(wanted)}`);
}

// The type checker must refuse each of these calls.
export async function mistakes() {
  // @ts-expect-error the type is unknown
  await client.GET('/v1/entities/nope/{key}', { params });
  // @ts-expect-error the message is internal
  await client.POST('/v1/entities/note/{key}/audit', { params });
  // @ts-expect-error a required field is missing
  await client.POST('/v1/entities/note/{key}/note', { params, body: { text: 'hello' } });
  // @ts-expect-error a required field of a nested struct is missing
  await client.POST('/v1/entities/note/{key}/note', { params, body: { owner: 1, trail: [{ y: 1 }] } });
  // @ts-expect-error the field is a number
  await client.POST('/v1/entities/note/{key}/vote', { params, body: { points: 'many' } });
  // @ts-expect-error the field has no index
  await client.GET('/v1/entities/note', { params: { query: { by: 'score' } } });
  // @ts-expect-error the phase is unknown
  await client.GET('/v1/entities/note', { params: { query: { phase: 'closed' } } });
  const { data } = await client.GET('/v1/entities/note/{key}', { params });
  // @ts-expect-error a number of 64 bits may be a string
  const owner: number = data!.record.owner;
  return owner;
}

const events = new EventSource(`${baseUrl}/v1/events/note/${encodeURIComponent(params.path.key)}`);
const scores: Note['record']['score'][] = [];
const ended = new Promise<void>((resolve) => {
  events.onmessage = (event) => {
    const note: Note = JSON.parse(event.data);
    if (note.ended) resolve();
    else scores.push(note.record.score);
  };
});
await new Promise((resolve) => events.addEventListener('absent', resolve));

const record = {
  owner: '18446744073709551615',
  waiter: 0,
  score: -9007199254740991,
  weight: 0.1,
  is_pinned: true,
  text: '"99999999999999999"\n',
  place: { x: -1, y: 0 },
  trail: [{ x: 0, y: 0 }],
  tags: ['a', ''],
};
same((await client.POST('/v1/entities/note/{key}/note', { params, body: record })).data?.phase, 'open');
const shown = (await client.GET('/v1/entities/note/{key}', { params })).data!;
same([shown.key, shown.record], [params.path.key, record]);
same(Number.isNaN(Date.parse(shown.timer!)), false);

for (let copy = 0; copy < 2; copy++) {
  const header = { 'Idempotency-Key': 'first vote' };
  const voted = await client.POST('/v1/entities/note/{key}/vote', {
    params: { ...params, header },
    body: { points: -2 },
  });
  same(voted.data?.answer.score, '-9007199254740993');
}
const refused = await client.POST('/v1/entities/note/{key}/vote', { params, body: { points: 0 } });
same([refused.response.status, refused.error?.code, refused.error?.outcome], [409, 7, 'refused']);

const query = { by: 1.5, negates: true, text: 'a+b &c=', place: '{"x":3}', digits: '[1,0]' };
same((await client.GET('/v1/entities/note/{key}/scale', { params: { ...params, query } })).data?.answer, {
  ...query,
  place: { x: 3, y: 0 },
  digits: [1, 0],
});

for (const owner of [2, 3, 1])
  await client.POST('/v1/entities/note/{key}/note', { params: { path: { key: `n${owner}` } }, body: { owner } });
const keys: string[] = [];
for (let page: string | null = ''; page !== null;) {
  const query = { by: 'owner', to: 9, reverse: true, count: 2, page } as const;
  const data: components['schemas']['note.page'] = (await client.GET('/v1/entities/note', { params: { query } })).data!;
  keys.push(...data.entities.map((note) => note.key));
  page = data.next;
}
same(keys, ['n3', 'n2', 'n1']);

await client.POST('/v1/entities/note/{key}/review', { params: { path: { key: 'n1' } } });
const [job] = (
  await client.POST('/v1/jobs/{queue}/take', { params: { path: { queue: 'reviews' } }, body: { lease_ms: 3600000 } })
).data!.jobs;
const leased = { path: { queue: 'reviews', id: job.id } };
same(
  (await client.POST('/v1/jobs/{queue}/{id}/renew', { params: leased, body: { attempt: job.attempt } })).response
    .status,
  200,
);
same(
  (await client.POST('/v1/jobs/{queue}/{id}/fail', { params: leased, body: { attempt: job.attempt, why: 'tired' } }))
    .data?.again_ms,
  1000,
);
same(
  (
    await client.POST('/v1/jobs/{queue}/{id}/finish', {
      params: leased,
      body: { message: job.message, fields: job.fields },
    })
  ).data?.dead_letter,
  '',
);

await client.POST('/v1/entities/note/{key}/erase', { params });
await ended;
events.close();
same(scores, [-9007199254740991, '-9007199254740993']);
console.log('ok');
