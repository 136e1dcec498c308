# SPDX-License-Identifier: Apache-2.0
"""The visit of test_entity_http_clients.py with requests. The stream of events comes by urllib."""

import sys
import urllib.request

import requests

NOTE = '{"owner":7,"text":"nö"}'.encode()
KEY = {"Idempotency-Key": "first"}


def show(response):
    print(response.status_code, response.headers.get("lockstep-repeated", "no"), response.text.strip())


for entity in sys.argv[1:]:
    with requests.Session() as session, urllib.request.urlopen(entity.replace("/entities/", "/events/")) as stream:
        events = (line.decode().strip() for line in stream if line.startswith(b"data:"))
        print(next(events))
        show(session.post(entity + "/note", iter([b" " * 100_000, NOTE]), headers=KEY))
        print(next(events))
        show(session.post(entity + "/note", NOTE, headers=KEY))
        show(session.put(entity + "/note", NOTE))
        show(session.get(entity))
