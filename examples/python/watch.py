# SPDX-License-Identifier: Apache-2.0
"""Prints the events whose names begin with a prefix: watch.py ENDPOINTS PREFIX [POSITION CLUSTER_ID]"""
import sys

from lockstep_client import Client, Error, pb

if len(sys.argv) not in (3, 5):
    sys.exit(__doc__)
endpoints, prefix, *place = sys.argv[1:]
start = pb.Bookmark(position=int(place[0]), cluster_id=int(place[1], 16)) if place else None
client = Client(endpoints.split(","))
try:
    for event in client.watch(prefix.encode(), start):
        print(f"{event.position}.{event.number}", (event.name + b" " + event.data).decode(errors="replace"), flush=True)
except Error as error:
    sys.exit(str(error))
except KeyboardInterrupt:
    pass
finally:
    client.close()
