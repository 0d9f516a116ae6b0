-- Describes the relation named $2, in the schema $1 or else on the search path.
-- A table has a row for each column, and a sequence has one row. The columns are: the column's name; its type, if a
-- constant can have it; the source of its default; the sequence of that default; the default; the exact type; the
-- database; whether the table has a trigger; and whether times are kept without a check.
with relation as materialized (
    select c.oid, relkind, relhasrules, relpersistence from pg_class c join pg_namespace n on n.oid = relnamespace,
        array_position(current_setting('sempre.schemas')::name[], nspname) place
    where relname = $2::name and case $1::name when '' then place is not null else nspname = $1::name end
    order by place limit 1
), columns as (
    select attnum, attname, atttypid, atttypmod, attidentity, pg_get_expr(adbin, adrelid) as expression, d.oid default_id, r.*
    from relation r join pg_attribute on attrelid = r.oid and attnum > 0 and not attisdropped
        left join pg_attrdef d on adrelid = r.oid and adnum = attnum and attgenerated = ''
    where relkind in ('r', 'p') and not relhasrules or relkind = 'S' and attnum = 1
)
select attname,
    (select typname from pg_type where oid = atttypid and oid in (20, 21, 23, 25, 1043, 1114, 1184, 2950)),
    case when atttypid in (20, 21, 23) then case
            -- `currval` does not know a kept value, and the handler of a function could hide its error.
            when seqrelid is not null and not exists (select from pg_proc where oid >= 16384
                and prosrc collate "C" ~* 'currval|lastval' and prosrc collate "C" ~* 'exception\s+when') then 'sequence' end
        when expression ~ '^[(]?([a-z_]+[.])?(gen_random_uuid|uuidv4|uuid_generate_v(1|1mc|4))[(][)]([)]::(text|character varying))?$'
            then 'random'
        when expression ~ '^[(]?([a-z_]+[.])?uuidv7[(][)]([)]::(text|character varying))?$' then 'clock'
        when atttypid not in (1114, 1184) or expression ~ 'random' or exists (select from pg_depend
            where classid = 'pg_attrdef'::regclass and objid = default_id and refobjid <> columns.oid) then null
        when expression ~ '(clock|statement)_timestamp[(][)]' then 'clock'
        when expression ~ '(now|transaction_timestamp)[(][)]|CURRENT_TIMESTAMP|LOCALTIMESTAMP' then 'now' end,
    seqrelid,
    case expression when 'CURRENT_TIMESTAMP' then 'now()' else expression end, format_type(atttypid, atttypmod),
    (select oid from pg_database where datname = current_database()),
    relkind = 'p' or exists (select from pg_trigger where tgrelid = columns.oid and not tgisinternal),
    lower(current_setting('sempre.replay_timestamps', true)) in ('on', 'true', 'yes', '1')
from columns left join pg_sequence on seqincrement > 0 and not seqcycle and seqrelid = case
    when relkind = 'S' then columns.oid
    when attidentity <> '' then (select objid from pg_depend where refclassid = 'pg_class'::regclass
        and refobjid = columns.oid and refobjsubid = attnum and classid = 'pg_class'::regclass and deptype = 'i')
    when expression ~ '^nextval[(]''[^'']*''::regclass[)]$' then (select refobjid from pg_depend
        where classid = 'pg_attrdef'::regclass and objid = default_id and refobjid <> columns.oid) end
where relpersistence = 'p'
order by attnum
