//! Statements that change session state, and queries that show it.
//!
//! The list follows the kinds of state that the manuals name for `mysql_reset_connection`,
//! `mysql_change_user` and session state tracking, and their lists of information functions.

/// The schema on both servers.
pub const SCHEMA: &str = "
    create database d; create database e character set latin1;
    create role writer; create role reader; grant all on e.* to writer; grant select on e.* to reader;
    create user tester@'%'; grant all on d.* to tester@'%'; grant select on e.* to tester@'%';
    grant writer to tester@'%'; grant reader to tester@'%';
    create table d.w select 'd' v; create table e.w select 'e' v; use d;
    create table ids (id int auto_increment primary key, v int); insert into ids values (7, 0);
    create table five (v int); insert into five values (1), (2), (3), (4), (5);
    create table audited (v int);
    create trigger audit before insert on audited for each row set @audit = new.v;
    create procedure nothing() select 1;
    create procedure add_id() insert into ids (v) values (0);
    create procedure output(out x int) set x = 42;
    create procedure set_variable() set @hidden = 'set';
    create procedure set_zone() set time_zone = '-05:00';
    create procedure set_role() sql security invoker set role reader;
    create procedure make_table() create temporary table if not exists made (v int);
    create procedure take_lock() do get_lock('inner', 0);
    create procedure prepare_one() prepare inner_statement from 'select 9';
    create function assign() returns int deterministic return @assigned := 5;
    delimiter //
    create procedure dynamic_sql() begin prepare x from 'do 1'; execute x; drop prepare x; end//
    create procedure fails() begin set time_zone = '+09:00'; signal sqlstate '45000'; end//
    delimiter ;
";
pub const SCHEMA_OF_MARIADB: &str = "
    set default role writer for tester@'%'; create sequence d.s;
    grant select on mysql.proc to tester@'%';
    create table d.numbered (id int default nextval(d.s));
    create procedure d.next_number() do nextval(d.s);
";
pub const SCHEMA_OF_MYSQL: &str =
    "set default role writer to tester@'%'; grant show_routine on *.* to tester@'%';";

/// Statements separated by ` | `, and the words of the refusal that they may cause.
pub type Entry = (&'static str, Option<&'static str>);

pub const BOTH: &[Entry] = &[
    ("set role reader", None),
    ("set role none", None),
    ("call d.set_role()", None),
    ("use e", None),
    ("use d", None),
    ("set names latin1", None),
    ("set names utf8mb4 collate utf8mb4_bin", None),
    ("set character set latin2", None),
    ("set character_set_results = null", None),
    ("set collation_connection = latin1_german2_ci", None),
    ("set sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES'", None),
    ("set sql_mode = ''", None),
    ("set time_zone = '+03:00', lc_time_names = 'de_DE', div_precision_increment = 7", None),
    ("set max_join_size = 500", None),
    ("set sql_big_selects = 1", None),
    ("set sql_select_limit = 2", None),
    ("set foreign_key_checks = 0, unique_checks = 0, long_query_time = 0.25", None),
    ("set optimizer_switch = 'index_merge=off'", None),
    ("set auto_increment_increment = 3, auto_increment_offset = 2", None),
    ("set autocommit = 0", None),
    ("set timestamp = 1000.5", None),
    ("set timestamp = default", None),
    ("set insert_id = 5000 | insert ignore into d.ids (v) values (0) | commit", None),
    ("set session transaction isolation level read committed", None),
    ("commit | set transaction read only", None),
    ("commit | set transaction read only | select 1", None),
    (
        "set session_track_system_variables = '', session_track_schema = 0, lock_wait_timeout = 77",
        None,
    ),
    ("call d.set_zone()", None),
    ("call d.fails()", None),
    ("set @a = 1, @b = -9223372036854775808, @c = 18446744073709551615", None),
    ("set @a = cast(5 as unsigned), @b = 1.50, @c = cast(5 as decimal)", None),
    ("set @a = 0.1e0 + 0.2e0, @b = 1e300, @c = cast(null as double)", None),
    ("set @a = _utf8mb4'x' collate utf8mb4_bin, @b = _latin1 x'e9', @c = x'00ff27'", None),
    ("set @a = '', @b = null, @c = convert('x' using utf16)", None),
    ("set @`odd``name` = date '2020-01-02', @A = 'upper'", None),
    ("select @a := 3", None),
    ("select 4, 'four' into @b, @c", None),
    ("call d.output(@b)", None),
    ("insert into d.ids (v) values (0)", None),
    ("insert into d.ids (v) values (0), (0)", None),
    ("replace into d.ids values (900, 0)", None),
    ("insert into d.ids values (7, 0) on duplicate key update v = v + 1", None),
    ("select last_insert_id(77)", None),
    ("set last_insert_id = 88", None),
    ("call d.add_id()", None),
    ("call d.nothing()", None),
    ("prepare p from 'select v, \"v\", collation(''x'') from w'", None),
    ("set @text = 'select database(), 1 || 0' | prepare q from @text | set @text = 'do 0'", None),
    ("prepare r from 'set @a = 11' | execute r", None),
    ("deallocate prepare p", None),
    ("begin | set @a = 12 | insert into d.ids (v) values (0) | rollback", None),
    ("set @a = 13; use e; set @b = 14", None),
    ("select sql_calc_found_rows v from d.five limit 1", None),
    ("select v from d.five | set @a = 15 | select found_rows()", None),
    ("select 1 into @a | select row_count()", None),
    ("select @a := v from d.five order by v | select found_rows(), row_count()", None),
    ("update d.five set v = v + 1 where (@b := 1) | select row_count()", None),
    ("set @a = 1 + 'x' | select @@warning_count", None),
    ("select 1 + 'x'", None),
    ("select missing", None),
    ("create temporary table d.gone (v int) | drop temporary table d.gone", None),
    ("do get_lock('gone', 0) | do release_lock('gone')", None),
    ("lock tables d.five read | begin | commit", None),
    ("handler d.five open as gone | handler gone close", None),
    ("commit | xa start 'x' | xa end 'x' | xa rollback 'x'", None),
    ("create temporary table if not exists d.w select 'temporary' v", Some("temporary tables")),
    (
        "create temporary table d.a (v int) | alter table d.a rename d.made",
        Some("temporary tables"),
    ),
    ("call d.make_table()", Some("temporary tables")),
    ("do get_lock('outer', 0)", Some("locks of GET_LOCK")),
    ("do get_lock(concat('out', 'er'), 0)", Some("locks of GET_LOCK")),
    ("lock tables d.five read", Some("locked tables")),
    ("handler d.five open as h", Some("HANDLER")),
    ("call d.prepare_one()", Some("prepared")),
    ("set rand_seed1 = 1, rand_seed2 = 2", Some("rand_seed")),
];

pub const OF_MARIADB: &[Entry] = &[
    ("call d.set_variable()", None),
    ("select d.assign()", None),
    ("insert into d.audited values (6)", None),
    ("insert into d.ids (v) values (0) returning id", None),
    ("execute immediate concat('set @a', ' = 21')", Some("dynamic SQL")),
    ("begin not atomic set @b = 22; set time_zone = '+02:00'; end", None),
    ("set statement time_zone = '+07:00' for select 1", None),
    ("set sql_mode = 'ORACLE,EMPTY_STRING_IS_NULL'", None),
    ("set system_versioning_asof = '2020-01-01 00:00:00', default_master_connection = 'x'", None),
    ("call d.dynamic_sql()", Some("prepared statements")),
    ("call d.take_lock()", Some("locks of GET_LOCK")),
    ("do nextval(d.s)", Some("LASTVAL")),
    ("call d.next_number()", Some("LASTVAL")),
    ("insert into d.numbered values ()", Some("LASTVAL")),
    ("execute immediate concat('create temporary', ' table d.made (v int)')", Some("temporary")),
];

pub const OF_MYSQL: &[Entry] = &[
    ("set role all", None),
    ("set max_execution_time = 50000, information_schema_stats_expiry = 0", None),
    ("select d.assign()", None),
    ("call d.set_variable()", Some("user variable")),
    ("insert into d.audited values (6)", Some("user variable")),
];

/// MySQL does not list user variables, so the router knows only those that a statement has named.
pub const DECLARATIONS: &str = "set @a = null, @b = null, @c = null, @`odd``name` = null, \
    @text = null, @hidden = null, @assigned = null, @audit = null";

/// The results of the last statement. Each query replaces them, so a round runs one.
pub const LAST_RESULTS: [&str; 3] = ["select row_count()", "show warnings", "do 0"];

/// Each of these may also fail, in the same way on both sessions.
pub const OBSERVATIONS: &[&str] = &[
    "select current_user(), current_role(), database(), last_insert_id(), @@timestamp = 1000.5",
    "select @a, @b, @c, @`odd``name`, @text, @hidden, @assigned, @audit",
    "select collation(@a), collation(@b), collation(@c), hex(@a), hex(@b), hex(@c), @a = 'X'",
    "select @a - 6",
    "select @c / 3",
    "select is_used_lock('outer') = connection_id(), is_used_lock('inner') = connection_id()",
    "insert into d.ids (v) values (0)",
    "delete from e.w where v = 'none'",
    "select v from w",
    "select v from d.made",
    "select lastval(d.s)",
    "execute p",
    "execute q",
    "execute inner_statement",
    "handler h read first",
];
