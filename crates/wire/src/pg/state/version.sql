pg_catalog.concat_ws('/',
    (select coalesce(pg_catalog.sum(pg_catalog.hashtext(setconfig::pg_catalog.text)), 0) from pg_catalog.pg_db_role_setting
        where setdatabase in (0, (select oid from pg_catalog.pg_database where datname = pg_catalog.current_database()))),
    (select pg_catalog.concat(pg_catalog.count(*), '+', pg_catalog.sum(x::pg_catalog.text::pg_catalog.int8)) from (
        select xmin from pg_catalog.pg_proc where oid >= 16384
        union all select xmin from pg_catalog.pg_depend where refclassid = 1255 and refobjid >= 16384
        union all select xmin from pg_catalog.pg_rewrite where oid >= 16384
        union all select xmin from pg_catalog.pg_policy where oid >= 16384) changes(x)),
    (select oid from pg_catalog.pg_attrdef
        where (select relpersistence from pg_catalog.pg_class c where c.oid = adrelid) <> 't' order by oid desc limit 1),
    (select oid from pg_catalog.pg_constraint
        where (select relpersistence from pg_catalog.pg_class c where c.oid = conrelid) <> 't' order by oid desc limit 1))
