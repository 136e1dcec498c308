// SPDX-License-Identifier: Apache-2.0
use super::*;
use lockstep_state::testing::TestMachine;
use std::time::Duration;

fn shop_with_order() -> Result<(TestMachine, OrderRequest)> {
    let mut shop = TestMachine::start();
    let stock = RestockRequest {
        sku: "lamp".into(),
        quantity: 5,
    };
    let _: Item = shop.call("Restock", &stock)?;

    let request = PlaceOrderRequest {
        id: "o1".into(),
        customer: "ada".into(),
        sku: "lamp".into(),
        quantity: 2,
    };
    let order: Order = shop.call("PlaceOrder", &request)?;
    Ok((shop, OrderRequest { id: order.id }))
}

#[test]
fn an_expired_order_cannot_be_paid() -> Result {
    let (mut shop, id) = shop_with_order()?;
    shop.advance(Duration::from_secs(15 * 60));

    let refusal = shop.call::<Order>("Pay", &id).unwrap_err();
    assert_eq!(refusal.code(), FAILED_PRECONDITION);
    Ok(())
}

#[test]
fn a_paid_order_is_shipped() -> Result {
    let (mut shop, id) = shop_with_order()?;
    let _: Order = shop.call("Pay", &id)?;
    shop.answer("shipping", "track-1")?;

    let order: Order = shop.call("GetOrder", &id)?;
    assert_eq!(order.status(), Status::Shipped);
    Ok(())
}
