-- Finds what statements can reach, given the names in their text.
-- $1: the names, each after the letter of its use, and the OIDs of types, each after t.
-- $2: the characters of operators. $3: whether a name may belong to any schema.
--
-- A node is a kind and an OID. The kinds are: r, a relation; i, u and d, a relation in which rows are
-- inserted, updated or deleted; f, a function; t, a type; x, SKIP LOCKED; l, another row lock; o, a reading of
-- rows that no statement shows; c, a reading of the clock; n, a column default with one. OIDs below 16384 are built in.
-- Stored expressions are searched as node trees, because pg_depend omits built-in functions.
with recursive names as (
    select left(item, 1) kind, substr(item, 2)::name as name from unnest($1::text[]) item
), schemas as materialized (
    select array(select oid from pg_namespace
        where nspname = any (current_setting('sempre.schemas')::name[] || array(select name from names))
            or $3::bool and not pg_is_other_temp_schema(oid)) oids
), walk(kind, id) as (
    select kind, c.oid from schemas, names join pg_class c on relname = name
        where kind not in ('f', 't') and relnamespace = any (oids)
    union all select 't', name::text::oid from names where kind = 't'
    union all select 't', t.oid from schemas, names join pg_type t on typname = name
        where kind = 'r' and typnamespace = any (oids)
    -- The caller has judged the arguments of set_config.
    union all select 'f', p.oid from schemas, names join pg_proc p on proname = name
        where kind = 'f' and pronamespace = any (oids) and (name <> 'set_config' or p.oid >= 16384)
    -- Keywords such as LIKE and BETWEEN stand for operators too.
    union all select 'f', oprcode::oid from schemas, pg_operator
        where oid >= 16384 and oprnamespace = any (oids) and translate(oprname, $2::text || '=<>!~*', '') = ''
    union all select 'f', castfunc from pg_cast where oid >= 16384 and castsource < 16384 and casttarget < 16384
    union select edge.* from walk, lateral (
        select case kind when 'i' then 4 when 'd' then 8 when 'u' then 16 else 0 end events,
            kind in ('r', 'i', 'u', 'd') is_relation, kind = 't' and id >= 16384 is_type,
            kind = 'f' and id >= 16384 is_function
    ) node, lateral (
        select unnest(case when kind <> 'r' then '{r}'::text[] else '{}' end
            || case when kind = 'u' and relkind = 'p' then '{i,d}'::text[] end), id
            from pg_class where events > 0 and oid = id
        union all select 't', reltype from pg_class where kind = 'r' and oid = id
        union all select kind, inhrelid from pg_inherits where is_relation and inhparent = id
        -- The actions of foreign keys are triggers.
        union all select case when tgfoid >= 16384 then 'f' when tgfoid = 1646 then 'd' else 'u' end,
                case when tgfoid >= 16384 then tgfoid else tgconstrrelid end
            from pg_trigger where events > 0 and tgrelid = id and tgtype & events > 0
                and (tgfoid >= 16384 or tgfoid in (1646, 1647, 1650, 1651, 1652, 1653))
        union all select 't', unnest(prorettype || coalesce(proallargtypes, proargtypes::oid[]))
            from pg_proc where is_function and oid = id
        union all select 'f', unnest(array[aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn, aggmfinalfn]::oid[])
            from pg_aggregate where is_function and aggfnoid = id
        union all select 't', unnest(array[typelem, typbasetype]
                || array(select atttypid from pg_attribute where attrelid = typrelid and atttypid >= 16384)
                || array(select rngsubtype from pg_range where id in (rngtypid, rngmultitypid)))
            from pg_type where is_type and oid = id
        union all select 'f', castfunc from pg_cast where is_type and oid >= 16384 and id in (castsource, casttarget)
        union all select 'f', amproc::oid from pg_amproc where is_type and oid >= 16384 and amproclefttype = id
        union all select found.* from (select tree, is_view, default_id, tree ~ ':commandType [2-9]' writes from (
                select concat(ev_action, ev_qual), ev_type = '1', null::oid from pg_rewrite
                    where is_relation and ev_class = id and (ev_type = '1' or events > 0)
                        and (select relkind <> 'm' from pg_class where oid = id)
                union all select concat(polqual, polwithcheck), false, null from pg_policy where kind = 'r' and polrelid = id
                union all select tgqual::text, false, null from pg_trigger where events > 0 and tgrelid = id and tgtype & events > 0
                union all select adbin::text, false, oid from pg_attrdef where kind in ('i', 'u') and adrelid = id
                union all select conbin::text, false, null from pg_constraint where kind in ('i', 'u') and conrelid = id
                union all select concat(indexprs, indpred), false, null from pg_index where kind in ('i', 'u') and indrelid = id
                union all select partexprs::text, false, null from pg_partitioned_table where kind = 'i' and partrelid = id
                union all select conbin::text, false, null from pg_constraint where is_type and contypid = id
                union all select typdefaultbin::text, false, null from pg_type where is_type and oid = id
                union all select concat(prosqlbody, proargdefaults), false, null from pg_proc where is_function and oid = id
            ) trees(tree, is_view, default_id) where tree <> '' offset 0) trees, lateral (
                select unnest(case
                    when found[1] = 'waitPolicy' then case found[2] when '1' then '{x}'::text[] else '{l}' end
                    when found[1] like '%type' then '{t}'
                    when found[1] <> 'relid' then '{f}'
                    when writes then '{i,u,d}'
                    when is_view then array[kind]
                    else '{r}' end), found[2]::oid
                from regexp_matches(tree collate "C",
                    ':(funcid|opfuncid|aggfnoid|winfnoid|relid|resulttype|consttype|waitPolicy) ([0-9]+)', 'g') found
                -- The rows that a view shows are compared. 3036 is pg_notify.
                union all select 'o', 0 where strpos(tree, case when is_view and kind = 'r' then ':funcid 3036 ' else ':relid ' end) > 0
                -- These are timeofday, now, age, the three timestamp functions, uuidv7, and keywords such as CURRENT_DATE.
                union all select case when default_id is null then 'c' else 'n' end, coalesce(default_id, 0)
                    where tree collate "C" ~ ':funcid (274|1299|1386|2059|264[789]|6429|6430) |SQLVALUEFUNCTION :op [0-8] '
            ) found
    ) edge(kind, id)
)
select case kind when 'x' then 'excluded' when 'o' then 'reads' when 'c' then 'clock' else 'writes' end, '' from walk
    where kind in ('x', 'l', 'o', 'c', 'i', 'u', 'd')
union select 'default', (select concat(relname, chr(31), attname) from pg_attrdef d join pg_class c on c.oid = adrelid
    join pg_attribute on attrelid = adrelid and attnum = adnum where d.oid = id) from walk where kind = 'n'
union select 'excluded', '' from walk
    where kind = 'r' and (select relkind = 'f' or relpersistence <> 'p' from pg_class where oid = id)
union select finding.* from walk, lateral (select * from pg_proc where kind = 'f' and oid = id offset 0) p, lateral (
    select case
        when p.oid < 16384 then case
            when proname in ('nextval', 'pg_notify') then 'writes'
            when proname ~ '^(table|schema|database)_to_xml' then 'excluded'
            when provolatile <> 'v' or proname in ('random', 'random_normal', 'gen_random_uuid', 'uuidv4', 'uuidv7',
                'clock_timestamp', 'timeofday', 'current_query', 'pg_sleep', 'pg_sleep_for', 'pg_sleep_until',
                'pg_is_in_recovery', 'pg_relation_size', 'pg_table_size', 'pg_indexes_size', 'pg_total_relation_size',
                'pg_database_size', 'array_sample', 'array_shuffle', 'system', 'bernoulli') then 'safe'
            else 'excluded' end
        when prosqlbody is not null or prokind = 'a' then 'safe'
        when lanname = 'plpgsql' and prorettype = 2279 then 'trigger'
        when lanname in ('sql', 'plpgsql') then lanname::text
        when lanname = 'c' and probin ~ '(^|/)moddatetime$' then 'clock'
        -- Only the server can pass an argument of the type internal, as it does to the functions of an index.
        when lanname in ('c', 'internal') and (provolatile = 'i' or 2281 = any (proargtypes)
            or provolatile = 's' and probin ~ '(^|/)postgis-[0-9.]+$' or probin ~
            '(^|/)(uuid-ossp|pgcrypto|citext|hstore|ltree|pg_trgm|unaccent|btree_gist|btree_gin)$') then 'safe'
        else 'excluded' end,
        case when p.oid >= 16384 and lanname in ('sql', 'plpgsql') then prosrc else '' end
    from pg_language where oid = prolang
    union all select 'setting', unnest(proconfig)
    union all select 'setting', 'role=' where prosecdef
) finding(verdict, detail) where verdict <> 'safe'
