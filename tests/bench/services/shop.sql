-- SPDX-License-Identifier: Apache-2.0
-- PlaceOrder of examples/shop for PostgreSQL, with :orders existing orders. The index on `expires` replaces the timer.
-- Old idempotency keys are never deleted, which favours PostgreSQL.
CREATE TABLE item (sku text PRIMARY KEY, received bigint, available bigint) WITH (fillfactor = 50);
CREATE TABLE orders (id text, customer text, sku text, quantity int, status smallint, tracking text,
                     expires timestamptz);
CREATE TABLE idempotency (key text PRIMARY KEY, request bigint, reply orders);

INSERT INTO orders
    SELECT to_hex(hashint8extended(n, 0)), random(0, 999999), n % 1000, 1, 0, NULL, now() + '15 min'
    FROM generate_series(1, :orders) n;
INSERT INTO item
    SELECT n, 1000000000, 1000000000 - coalesce(sold, 0)
    FROM generate_series(0, 999) n LEFT JOIN (SELECT sku, count(*) sold FROM orders GROUP BY sku) ON sku = n::text;

ALTER TABLE orders ADD PRIMARY KEY (id);
CREATE INDEX ON orders (customer, id);
CREATE INDEX ON orders (expires) WHERE status = 0;

CREATE FUNCTION place_order(_key text, _id text, _customer text, _sku text, _quantity int) RETURNS orders
LANGUAGE plpgsql AS $$
DECLARE
    result orders := (_id, _customer, _sku, _quantity, 0, NULL, now() + '15 min');
    hash bigint := hashtextextended(concat_ws(' ', _id, _customer, _sku, _quantity), 0);
BEGIN
    INSERT INTO idempotency VALUES (_key, hash, result) ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        SELECT (reply).* INTO STRICT result FROM idempotency WHERE key = _key AND request = hash;
        RETURN result;
    END IF;

    IF length(_customer) NOT BETWEEN 1 AND 100 OR _quantity <= 0 THEN RAISE 'the order is invalid'; END IF;
    INSERT INTO orders VALUES (result.*);

    UPDATE item SET available = available - _quantity WHERE sku = _sku AND available >= _quantity;
    IF NOT FOUND THEN RAISE 'out of stock'; END IF;
    RETURN result;
END $$;

CREATE VIEW totals AS
    SELECT sum(quantity) = (SELECT sum(received - available) FROM item) AS holds, count(*) AS records FROM orders;
