#!/usr/bin/env bash
# Prints the number of PostgreSQL's rows, and each row that only it or only the table has.
set -euo pipefail
psql -q shop -c "copy (select id, amount, weight, note, paid, due, packed, placed, details, token, to_json(tags), coupon from orders)
    to stdout (format csv)" > postgres.csv
# Parquet has no decimal without a scale, so `weight` is compared as a double. DuckDB's direct cast can miss the nearest one.
duckdb -list -noheader -c "
    create view source as select * replace (tags::json::varchar[] as tags) from read_csv('postgres.csv', header = false, auto_detect = false,
        escape = '\"', allow_quoted_nulls = false,
        columns = {id: bigint, amount: 'decimal(10,2)', weight: double, note: varchar, paid: boolean, due: date,
        packed: timestamp, placed: timestamptz, details: varchar, token: varchar, tags: varchar, coupon: varchar});
    create view copied as select id, amount, weight::varchar::double, note, paid, due, packed, placed, details::varchar, token::varchar, tags, coupon
        from read_parquet('mnt/shop.public.orders/data/*.parquet', union_by_name = true);
    select count(*) || ' rows' from source;
    select typeof(columns('^(amount|paid|due|packed|placed|tags)$')).regexp_replace('\(\d+,', '(P,') from copied limit 1;
    select 'only in PostgreSQL', * from (from source except all from copied) limit 5;
    select 'only in the table', * from (from copied except all from source) limit 5;"
