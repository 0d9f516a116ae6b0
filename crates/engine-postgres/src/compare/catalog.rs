//! The catalog queries of a comparison. They take no lock on a user's table.

/// Table, kind and index of the users' relations, and of the large objects if there are any.
pub const RELATIONS: &str = "SELECT format('%I.%I', nspname, t.relname), c.relkind, \
    CASE c.relkind WHEN 'i' THEN format('%I.%I', nspname, c.relname) END \
    FROM pg_class c LEFT JOIN pg_index x ON x.indexrelid = c.oid \
    JOIN pg_class t ON t.oid = coalesce(x.indrelid, c.oid) \
    JOIN pg_namespace n ON n.oid = t.relnamespace \
    WHERE t.relkind IN ('r', 'm', 'p', 'v', 'f', 'S') AND c.relkind <> 'I' \
    AND t.relpersistence <> 't' AND (t.oid >= 16384 \
        OR t.relname ~ '^pg_largeobject' AND EXISTS (SELECT FROM pg_largeobject_metadata))";

/// Name and content of each account.
pub const ACCOUNTS: &str = "SELECT 'role ' || rolname, concat(r.xmin, r) FROM pg_authid r \
    UNION ALL SELECT 'a membership of ' || member::regrole, concat(r.xmin, r) FROM pg_auth_members r \
    UNION ALL SELECT 'a setting of ' || setrole::regrole, concat(r.xmin, r) FROM pg_db_role_setting r";

/// Name and content of each part of a table's definition. Columns that `VACUUM` overwrites in place
/// are left out.
pub const TABLE: &str = "SELECT 'the table', concat(xmin, ROW(relkind, relowner, relpersistence, \
        relrowsecurity, relacl, reloptions, relpartbound)) FROM pg_class WHERE oid = to_regclass($1) \
    UNION ALL SELECT 'column ' || attname, concat(r.xmin, r) FROM pg_attribute r \
        WHERE attrelid = to_regclass($1) AND attnum > 0 \
    UNION ALL SELECT 'index ' || c.relname, concat(r.xmin, r, c.xmin, c.relam) \
        FROM pg_index r JOIN pg_class c ON c.oid = indexrelid WHERE indrelid = to_regclass($1) \
    UNION ALL SELECT 'constraint ' || conname, concat(r.xmin, r) FROM pg_constraint r \
        WHERE conrelid = to_regclass($1) \
    UNION ALL SELECT 'trigger ' || tgname, concat(r.xmin, r) FROM pg_trigger r \
        WHERE tgrelid = to_regclass($1) \
    UNION ALL SELECT 'rule ' || rulename, concat(r.xmin, r) FROM pg_rewrite r \
        WHERE ev_class = to_regclass($1) \
    UNION ALL SELECT 'policy ' || polname, concat(r.xmin, r) FROM pg_policy r \
        WHERE polrelid = to_regclass($1) \
    UNION ALL SELECT 'the default of column ' || adnum, concat(r.xmin, r) FROM pg_attrdef r \
        WHERE adrelid = to_regclass($1) \
    UNION ALL SELECT 'the sequence', concat(r.xmin, r) FROM pg_sequence r \
        WHERE seqrelid = to_regclass($1)";

/// Name and digest of the definitions in a database that belong to no table.
pub fn database() -> String {
    let catalogs = [
        ("'schema ' || nspname", "pg_namespace", "true"),
        ("'extension ' || extname", "pg_extension", "true"),
        ("'function ' || proname", "pg_proc", "oid >= 16384"),
        ("'type ' || typname", "pg_type", "oid >= 16384 AND typrelid = 0 AND typelem = 0"),
        ("'enum label ' || enumlabel", "pg_enum", "true"),
    ];
    let query = |(name, catalog, filter)| {
        format!(
            "SELECT {name}, hashtextextended(concat(r.xmin, r), 0) FROM {catalog} r WHERE {filter}"
        )
    };
    catalogs.map(query).join(" UNION ALL ")
}
