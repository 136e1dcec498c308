-- SPDX-License-Identifier: Apache-2.0
-- bank.cpp for PostgreSQL.
CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0)) WITH (fillfactor = 70);
INSERT INTO account SELECT generate_series(1, 100000), 1000000000;

-- A fixed order of the locks avoids deadlocks. The busiest accounts have the lowest ids, and are locked last.
CREATE FUNCTION transfer(payer int, payee int, amount int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    gain_of_lower int := CASE WHEN payer < payee THEN -amount ELSE amount END;
BEGIN
    UPDATE account SET balance = balance - gain_of_lower WHERE id = greatest(payer, payee);
    IF NOT FOUND THEN RAISE 'there is no such account'; END IF;

    UPDATE account SET balance = balance + gain_of_lower WHERE id = least(payer, payee);
    IF NOT FOUND THEN RAISE 'there is no such account'; END IF;
END $$;

CREATE VIEW totals AS SELECT sum(balance - 1000000000) = 0 AS holds, 0 AS records FROM account;
