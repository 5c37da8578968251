-- After the guide's own changes: the edges of each type, and many changes of the same keys.
insert into orders values
  (-2147483648, -99999999.99, -123456789.000001, E'"a", \\ b\nÄ €', false, '1969-12-31', '1969-12-31 23:59:59.999999',
   '1969-12-31 23:59:59.999999+00', '[1, "two", {"three": null}]', '00000000-0000-0000-0000-000000000000', '{"a,b",NULL,""}', ''),
  (2147483647, 0, 100, '', true, '9999-12-31', '9999-12-31 23:59:59', '2026-10-25 02:30:00.5+05:45', 'null', null, '{}', null);
insert into orders
  select n, n / 7.0, round(n / 3.0, n % 5), md5(n::text), n % 2 = 0, date '2026-01-01' + n, timestamp '2026-01-01' + n * interval '1.000001 s',
    timestamptz '2026-01-01 00:00+00' + n * interval '1 h', jsonb_build_object('n', n), md5(n::text)::uuid, array[n::text, 'x']
  from generate_series(100, 1099) n;
-- The updates below leave this TOASTed value unchanged.
update orders set note = (select string_agg(md5(n::text), '') from generate_series(1, 1000) n) where id = 102;
update orders set amount = amount + 1, coupon = 'BULK' where id between 100 and 1099 and id % 3 = 0;
update orders set weight = null, details = null, tags = null where id between 100 and 1099 and id % 11 = 0;
delete from orders where id between 100 and 1099 and id % 5 = 0;
update orders set id = id + 10000 where id between 100 and 1099 and id % 7 = 0;
insert into orders (id, note) values (2, 'deleted before');
