-- SPDX-License-Identifier: Apache-2.0
-- tpcc.cpp for PostgreSQL 18, at READ COMMITTED and without foreign keys. Statements work on sets, and the busiest rows
-- are locked last.

-- ---- the initial rows ----

CREATE FUNCTION letters(low int, high int) RETURNS text
    RETURN left(repeat(md5(random()::text), high / 32 + 1), random(low, high));

CREATE FUNCTION data() RETURNS text
    RETURN CASE WHEN random() < 0.1 THEN letters(18, 42) || 'ORIGINAL' ELSE letters(26, 50) END;

CREATE FUNCTION surname(n int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$
DECLARE
    syllables CONSTANT text[] := '[0:9]={BAR,OUGHT,ABLE,PRI,PRES,ESE,ANTI,CALLY,ATION,EING}';
BEGIN
    RETURN syllables[n / 100] || syllables[n / 10 % 10] || syllables[n % 10];
END $$;

CREATE TABLE warehouse WITH (fillfactor = 10) AS
    SELECT w, letters(6, 10) AS name, letters(41, 71) address, random(0, 2000) tax, 30000000::bigint ytd
    FROM generate_series(1, 2) w;

CREATE TABLE district WITH (fillfactor = 10) AS
    SELECT w, d, letters(6, 10) AS name, letters(41, 71) address, random(0, 2000) tax, 3000000::bigint ytd, 3001 next_o
    FROM warehouse, generate_series(1, 10) d;

CREATE TABLE customer WITH (fillfactor = 80) AS
    SELECT w, d, c, random(0, 5000) discount, -1000::bigint balance, 1000::bigint ytd_payment, 1 payments, 0 deliveries,
           5000000::bigint credit_limit, now() since, letters(8, 16) AS first, 'OE' middle,
           surname(CASE WHEN c <= 1000 THEN c - 1 ELSE ((random(0, 255) | random(0, 999)) + 157) % 1000 END) AS last,
           letters(41, 71) address, letters(16, 16) phone, CASE WHEN random() < 0.1 THEN 'BC' ELSE 'GC' END credit,
           letters(300, 500) AS data
    FROM district, generate_series(1, 3000) c ORDER BY 1, 2, 3;

CREATE TABLE history AS
    SELECT w c_w, d c_d, c, w, d, now() date, 1000::bigint amount, letters(12, 24) AS data FROM customer;

CREATE TABLE orders WITH (fillfactor = 90) AS
    SELECT w, d, c o, c * 1237 % 3000 + 1 c, now() entered, CASE WHEN c <= 2100 THEN random(1, 10) END carrier,
           random(5, 15) lines, true all_local
    FROM customer;

CREATE TABLE new_order AS SELECT w, d, o FROM orders WHERE o > 2100;

CREATE TABLE order_line WITH (fillfactor = 80) AS
    SELECT w, d, o, n, random(1, 100000) i, w supply_w, 5 quantity,
           CASE WHEN o <= 2100 THEN 0 ELSE random(1, 999999) END amount, CASE WHEN o <= 2100 THEN now() END delivered,
           letters(24, 24) dist_info
    FROM orders, generate_series(1, lines) n;

CREATE TABLE item AS
    SELECT i, random(1, 10000) image, random(100, 10000) price, letters(14, 24) AS name, data()
    FROM generate_series(1, 100000) i;

CREATE TABLE stock WITH (fillfactor = 85) AS
    SELECT w, i, random(10, 100) quantity, 0 ytd, 0 orders, 0 remote, letters(240, 240) dist, data()
    FROM warehouse, generate_series(1, 100000) i ORDER BY 1, 2;

ALTER TABLE warehouse ADD PRIMARY KEY (w);
ALTER TABLE district ADD PRIMARY KEY (w, d);
ALTER TABLE customer ADD PRIMARY KEY (w, d, c);
ALTER TABLE orders ADD PRIMARY KEY (w, d, o);
ALTER TABLE new_order ADD PRIMARY KEY (w, d, o);
ALTER TABLE order_line ADD PRIMARY KEY (w, d, o, n);
ALTER TABLE item ADD PRIMARY KEY (i);
ALTER TABLE stock ADD PRIMARY KEY (w, i);
CREATE INDEX ON customer (w, d, last, first) INCLUDE (c);
CREATE INDEX ON orders (w, d, c, o);

-- ---- the transactions ----

-- The middle one of the customers with this last name.
CREATE FUNCTION find_customer(_w int, _d int, _last text) RETURNS int STABLE LANGUAGE plpgsql AS $$
DECLARE
    ids int[] := ARRAY(SELECT c FROM customer WHERE (w, d, last) = (_w, _d, _last) ORDER BY first);
BEGIN
    RETURN ids[(cardinality(ids) + 1) / 2];
END $$;

-- The order has the first _n elements of each array.
CREATE FUNCTION new_order(_w int, _d int, _c int, _n int, items int[], supply int[], amounts int[],
                          OUT _o int, OUT _last text, OUT _credit text, OUT total bigint, OUT entries text[])
LANGUAGE plpgsql AS $$
DECLARE
    w_tax int;
    d_tax int;
    _discount int;
    prices int[];
    infos text[];
BEGIN
    items := items[:_n];
    supply := supply[:_n];
    amounts := amounts[:_n];

    -- pgbench cannot continue after an error, so an unknown item ends the transaction before it has written anything.
    -- That favours PostgreSQL.
    IF NOT EXISTS (SELECT FROM item WHERE i = items[_n]) THEN RETURN; END IF;

    SELECT tax, last, credit, discount INTO STRICT w_tax, _last, _credit, _discount
    FROM warehouse JOIN customer USING (w) WHERE (w, d, c) = (_w, _d, _c);

    WITH wanted AS (
        SELECT * FROM unnest(items, supply, amounts) WITH ORDINALITY l(i, w, q, n)
    ), taken AS (
        UPDATE stock s
        SET quantity = quantity - q + CASE WHEN quantity >= q + 10 THEN 0 ELSE 91 END, ytd = ytd + q,
            orders = orders + times, remote = remote + CASE WHEN s.w = _w THEN 0 ELSE times END
        FROM (SELECT w, i, sum(q) q, count(*) times FROM wanted GROUP BY w, i ORDER BY w, i) l
        WHERE (s.w, s.i) = (l.w, l.i)
        RETURNING s.w, s.i, quantity, substr(dist, _d * 24 - 23, 24) info, strpos(data, 'ORIGINAL') > 0 is_brand
    )
    SELECT array_agg(price * q), array_agg(info), sum(price * q),
           array_agg(concat_ws(' ', name, quantity, is_brand AND strpos(data, 'ORIGINAL') > 0, price, price * q))
    INTO prices, infos, total, entries
    FROM (SELECT * FROM wanted JOIN taken USING (w, i) JOIN item USING (i) ORDER BY n);
    IF cardinality(prices) <> _n THEN RAISE 'there is no such item'; END IF;

    UPDATE district SET next_o = next_o + 1 WHERE (w, d) = (_w, _d) RETURNING old.next_o, tax INTO _o, d_tax;
    INSERT INTO orders VALUES (_w, _d, _o, _c, now(), NULL, _n, _w = ALL (supply));
    INSERT INTO new_order VALUES (_w, _d, _o);
    INSERT INTO order_line
        SELECT _w, _d, _o, n, i, w, q, price, NULL, info
        FROM unnest(items, supply, amounts, prices, infos) WITH ORDINALITY l(i, w, q, price, info, n);

    total := total * (10000 - _discount) * (10000 + w_tax + d_tax) / 100000000;
END $$;

-- If _c is 0, the customer is found by the last name with the number _name.
CREATE FUNCTION payment(_w int, _d int, _amount int, _cw int, _cd int, _c int, _name int,
                        OUT w_address text, OUT d_address text, OUT who customer)
LANGUAGE plpgsql AS $$
DECLARE
    w_name text;
    d_name text;
BEGIN
    IF _c = 0 THEN _c := find_customer(_cw, _cd, surname(_name)); END IF;

    UPDATE customer
    SET balance = balance - _amount, ytd_payment = ytd_payment + _amount, payments = payments + 1,
        data = CASE WHEN credit = 'BC' THEN left(concat_ws(' ', c, d, w, _d, _w, _amount) || '|' || data, 500)
                    ELSE data END
    WHERE (w, d, c) = (_cw, _cd, _c) RETURNING * INTO STRICT who;
    who.data := CASE WHEN who.credit = 'BC' THEN left(who.data, 200) END;

    UPDATE district SET ytd = ytd + _amount WHERE (w, d) = (_w, _d) RETURNING name, address INTO d_name, d_address;
    UPDATE warehouse SET ytd = ytd + _amount WHERE w = _w RETURNING name, address INTO w_name, w_address;
    INSERT INTO history VALUES (_cw, _cd, _c, _w, _d, now(), _amount, w_name || '    ' || d_name);
END $$;

CREATE FUNCTION order_status(_w int, _d int, _c int, _name int,
                             OUT who text, OUT newest orders, OUT _lines order_line[])
STABLE LANGUAGE plpgsql AS $$
BEGIN
    IF _c = 0 THEN _c := find_customer(_w, _d, surname(_name)); END IF;

    SELECT concat_ws(' ', first, middle, last, balance) INTO STRICT who FROM customer WHERE (w, d, c) = (_w, _d, _c);
    SELECT * INTO newest FROM orders WHERE (w, d, c) = (_w, _d, _c) ORDER BY o DESC LIMIT 1;
    _lines := ARRAY(SELECT order_line FROM order_line WHERE (w, d, o) = (_w, _d, newest.o));
END $$;

-- With SKIP LOCKED, a later order could be delivered first, and a crash would leave a gap that violates condition 3.
CREATE FUNCTION delivery(_w int, _carrier int, OUT done int[]) LANGUAGE plpgsql AS $$
DECLARE
    _o int;
    _c int;
BEGIN
    FOR _d IN 1..10 LOOP
        DELETE FROM new_order
        WHERE ctid = (SELECT ctid FROM new_order WHERE (w, d) = (_w, _d) ORDER BY o LIMIT 1 FOR UPDATE)
        RETURNING o INTO _o;
        CONTINUE WHEN NOT FOUND;

        UPDATE orders SET carrier = _carrier WHERE (w, d, o) = (_w, _d, _o) RETURNING c INTO _c;
        WITH l AS (UPDATE order_line SET delivered = now() WHERE (w, d, o) = (_w, _d, _o) RETURNING amount)
        UPDATE customer SET balance = balance + (SELECT sum(amount) FROM l), deliveries = deliveries + 1
        WHERE (w, d, c) = (_w, _d, _c);
        done := done || _o;
    END LOOP;
END $$;

CREATE FUNCTION stock_level(_w int, _d int, threshold int) RETURNS int STABLE LANGUAGE plpgsql AS $$
DECLARE
    _o int := next_o FROM district WHERE (w, d) = (_w, _d);
BEGIN
    RETURN count(*) FROM stock
    WHERE w = _w AND quantity < threshold
      AND i = ANY (ARRAY(SELECT i FROM order_line WHERE (w, d) = (_w, _d) AND o >= _o - 20 AND o < _o));
END $$;

-- TPC-C's consistency conditions 1 to 4, and the number of payments.
CREATE VIEW totals AS
    SELECT (SELECT bool_and(ytd = (SELECT sum(ytd) FROM district WHERE district.w = warehouse.w)) FROM warehouse)
               AND bool_and(next_o - 1 = last AND last = newest AND newest - oldest + 1 = waiting AND ordered = lines)
               AS holds,
           (SELECT count(*) FROM history) AS records
    FROM district
    JOIN (SELECT w, d, max(o) AS last, sum(lines) ordered FROM orders GROUP BY w, d) USING (w, d)
    JOIN (SELECT w, d, max(o) newest, min(o) oldest, count(*) waiting FROM new_order GROUP BY w, d) USING (w, d)
    JOIN (SELECT w, d, count(*) lines FROM order_line GROUP BY w, d) USING (w, d);
