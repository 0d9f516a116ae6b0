parts(class, id, owner, k, tree) as materialized (
    select 2618, oid, ev_class, case when ev_type = '1' then 'j' else 'w' end, ev_action::pg_catalog.text
        from pg_catalog.pg_rewrite where oid >= 16384
    union all select 2620, oid, tgrelid, 'w', tgqual::pg_catalog.text from pg_catalog.pg_trigger where oid >= 16384 and not tgisinternal
    union all select 2604, oid, adrelid, 'w', adbin::pg_catalog.text from pg_catalog.pg_attrdef where oid >= 16384
    union all select 2606, oid, greatest(conrelid, contypid), 'w', conbin::pg_catalog.text
        from pg_catalog.pg_constraint where oid >= 16384 and contype = 'c'
    union all select 3256, oid, polrelid, 'j', pg_catalog.concat(polqual, polwithcheck) from pg_catalog.pg_policy where oid >= 16384),
names(class, id, n) as materialized (
    select 1255, oid, pg_catalog.lower(proname::pg_catalog.text) from pg_catalog.pg_proc where oid >= 16384
    union all select 1259, oid, pg_catalog.lower(relname::pg_catalog.text) from pg_catalog.pg_class
        where oid >= 16384 and relkind in ('r', 'p', 'v', 'f')
    union all select 1247, oid, pg_catalog.lower(typname::pg_catalog.text) from pg_catalog.pg_type where oid >= 16384 and typtype = 'd'
    union all select 2617, oid, oprname::pg_catalog.text from pg_catalog.pg_operator where oid >= 16384),
users(class, id, k, n) as materialized (
    select class, id, case when class = 1255 then 'c' else 'j' end, n from names
    union all select parts.class, parts.id, k, n from parts join names on names.id = owner and names.class in (1247, 1259)
    union all select 2605, oid, 'j', '' from pg_catalog.pg_cast where oid >= 16384
    union all select 3466, oid, 'j', n from pg_catalog.pg_event_trigger, pg_catalog.unnest(array['create', 'alter', 'drop']) n
        where oid >= 16384),
sources as materialized (select p.oid id, pg_catalog.lower(proname::pg_catalog.text) n,
    lanname not in ('sql', 'plpgsql') and provolatile <> 'i' is_foreign,
    case when prosqlbody is null then prosrc
        when prosqlbody::pg_catalog.text ~ ':funcid (1599|2078|288[0-9]|289[0-2]|6006) ' then pg_catalog.pg_get_function_sqlbody(p.oid)
        else (select pg_catalog.string_agg(callee.proname || '(', '') from pg_catalog.pg_depend
            join pg_catalog.pg_proc callee on refclassid = 1255 and refobjid = callee.oid
            where classid = 1255 and objid = p.oid) end source
    from pg_catalog.pg_proc p join pg_catalog.pg_language l on l.oid = prolang where p.oid >= 16384 and prolang not in (12, 13)),
found(k, id, n, source) as materialized (
    select 'n', id, n, '-' from sources where is_foreign
    union all select 'f', id, n, source from sources where not is_foreign and exists (
        select from pg_catalog.string_to_table(source, ';') part
        where part ~* 'set_config|advisory_(un)?lock|pg_temp|setseed|dblink_connect|origin_session|update.*pg_settings'
        or part ~* '[[:<:]](temp|temporary|listen|unlisten|prepare|deallocate|discard|reset|load|hold|execute)[[:>:]]'
        or part ~* '[[:<:]]set[[:space:]]' and part !~* '[[:<:]]update[[:>:]]')
    union all select 'h', id, n, case class when 2618 then pg_catalog.pg_get_ruledef(id)
        when 2620 then pg_catalog.pg_get_triggerdef(id) when 2606 then pg_catalog.pg_get_constraintdef(id)
        when 2604 then (select pg_catalog.pg_get_expr(adbin, adrelid) from pg_catalog.pg_attrdef where oid = id)
        else (select pg_catalog.concat_ws(';', pg_catalog.pg_get_expr(polqual, polrelid), pg_catalog.pg_get_expr(polwithcheck, polrelid))
            from pg_catalog.pg_policy where oid = id) end
        from parts join users using (class, id) where tree ~ ':funcid (1599|2078|288[0-9]|289[0-2]|6006) '),
uses(k, n, v) as (
    select k, users.n, used.n from pg_catalog.pg_depend
        join names used on used.class = refclassid::pg_catalog.int4 and used.id = refobjid
        join users on users.class = classid::pg_catalog.int4 and users.id = objid
        where classid > 0 and deptype = 'n'
    union select k, a.n, b.n from (
        select 'j', inhparent, inhrelid from pg_catalog.pg_inherits where inhrelid >= 16384
        union all select 'w', confrelid, conrelid from pg_catalog.pg_constraint
            where oid >= 16384 and (confdeltype in ('c', 'n', 'd') or confupdtype in ('c', 'n', 'd'))) links(k, above, below)
        join names a on a.class = 1259 and a.id = above join names b on b.class = 1259 and b.id = below
    union select case when writes then 'c' else 'k' end, caller, n from (
        select n caller, source, source ~* '[[:<:]](insert|update|delete|merge|truncate|copy)[[:>:]]' writes from sources offset 0) s
        cross join pg_catalog.regexp_matches(pg_catalog.lower(source), '([[:alnum:]_$]+)"?([[:space:]]*[(])?', 'g') m
        join names on n = m[1] and (class <> 1255 or m[2] is not null))
select k, pg_catalog.regexp_replace(n, '[^ -~]', '?', 'g'), pg_catalog.regexp_replace(v, '[^[:ascii:]]', '?', 'g') from (
    select 'v' k, '' n, v, 0::pg_catalog.oid id, 0 place from version
    union all select * from (
        select case when place = 1 then k else 'g' end, n, pg_catalog.substr(source, place, 2000), id, place
            from found, pg_catalog.generate_series(1, pg_catalog.length(source), 2000) place
        union all select k, n, v, 0, 0 from uses where exists (select from found)) details) every
order by id, every.n, place
