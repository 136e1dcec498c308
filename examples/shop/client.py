# SPDX-License-Identifier: Apache-2.0
# client.py ID CUSTOMER SKU - places an order exactly once.
import os
import sys
from pathlib import Path

import channel
import grpc
import shop_pb2
import shop_pb2_grpc


def connect():
    endpoints = os.environ["LOCKSTEP_ENDPOINTS"]
    if "LOCKSTEP_CA" not in os.environ:
        return channel.connect(endpoints)

    paths = [os.environ[f"LOCKSTEP_{name}"] for name in ("CA", "KEY", "CERTIFICATE")]
    credentials = grpc.ssl_channel_credentials(*(Path(path).read_bytes() for path in paths))
    return channel.connect(endpoints, credentials, authority="shop.internal")


order_id, customer, sku = sys.argv[1:]
request = shop_pb2.PlaceOrderRequest(id=order_id, customer=customer, sku=sku, quantity=1)
shop = shop_pb2_grpc.ShopStub(connect())

try:
    order = channel.call(shop.PlaceOrder, request, key=f"place-{order_id}")
except grpc.RpcError as error:
    sys.exit(f"{error.code().name}: {error.details()}")

print(f"placed {order.id} for {order.customer}")
