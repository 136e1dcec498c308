// SPDX-License-Identifier: Apache-2.0
package main

import (
	"testing"
	"time"

	"lockstep/locksteptest"

	"example.com/shop/pb"
)

func TestOnlyAnUnpaidOrderExpires(t *testing.T) {
	shop := locksteptest.Start(t, ".")
	call := locksteptest.Call[*pb.Order]

	locksteptest.Call[*pb.Item](shop, "Restock", &pb.RestockRequest{Sku: "lamp", Quantity: 5})
	for _, id := range []string{"o1", "o2"} {
		call(shop, "PlaceOrder", &pb.PlaceOrderRequest{Id: id, Customer: "ada", Sku: "lamp", Quantity: 2})
	}

	call(shop, "Pay", &pb.OrderRequest{Id: "o1"})
	shop.Answer("shipping", []byte("track-1"))
	shop.Advance(15 * time.Minute)

	for id, want := range map[string]pb.Order_Status{"o1": pb.Order_SHIPPED, "o2": pb.Order_EXPIRED} {
		order, err := call(shop, "GetOrder", &pb.OrderRequest{Id: id})
		if err != nil || order.Status != want {
			t.Errorf("%s: got %v and %v, want %v", id, order, err, want)
		}
	}
}
