//! Plans and reads the block ranges of a table.
//!
//! The statements run as a superuser. So they use no cast, index expression or generation
//! expression, which the owner of a table could define.

use super::Reader;
use anyhow::Result;
use sempre_engine::compare::{DataObject, ITEMS_MAX, ObjectKind, Plan, Select, number_list};
use sempre_postgres::Error;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The assumed density. The coordinator adapts the size of the chunks to their duration.
const ROWS_PER_BLOCK: u64 = 50;
/// An index lookup that finds this many other rows with the key is not continued.
const DUPLICATES_MAX: u32 = 8;

/// Name, kind, persistence, blocks, columns and key columns of a table.
const TABLE: &str = "SELECT c.oid::regclass, relkind, relpersistence, relispopulated, \
    pg_relation_size(c.oid) / current_setting('block_size')::int, \
    (SELECT string_agg(format(', h.%I', attname), '' ORDER BY attnum) FROM pg_attribute \
        WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v'), \
    (SELECT coalesce(string_agg(format('h.%I', attname), ', ' ORDER BY attnum), 'h.ctid') \
        FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey) \
        WHERE indrelid = c.oid AND indisprimary) \
    FROM pg_class c WHERE c.oid = to_regclass($1)";

/// For a B-tree or hash index on plain columns: the condition that looks up the key of row `h`, the
/// condition that this key has no null, and the name as `EXPLAIN` prints it.
const LOOKUP: &str = "SELECT string_agg(format('i.%I%s OPERATOR(%s.%s) h.%I', a.attname, \
        ' COLLATE ' || nullif(x.indcollation[k], 0)::regcollation, o.oprnamespace::regnamespace, \
        o.oprname, a.attname), ' AND '), \
    string_agg(format('h.%I IS NOT NULL', a.attname), ' AND '), \
    (SELECT quote_ident(relname) FROM pg_class WHERE oid = x.indexrelid) \
    FROM pg_index x CROSS JOIN generate_series(0, x.indnkeyatts - 1) k \
    JOIN pg_attribute a ON a.attrelid = x.indrelid AND a.attnum = x.indkey[k] \
    JOIN pg_opclass c ON c.oid = x.indclass[k] \
    JOIN pg_amop m ON m.amopfamily = c.opcfamily AND m.amoplefttype = c.opcintype \
        AND m.amoprighttype = c.opcintype AND (m.amopmethod, m.amopstrategy) IN ((403, 3), (405, 1)) \
    JOIN pg_operator o ON o.oid = m.amopopr \
    WHERE x.indexrelid = to_regclass($1) AND x.indisvalid AND x.indexprs IS NULL AND x.indpred IS NULL \
    GROUP BY x.indexrelid \
    HAVING bool_and(o.oprnamespace = 'pg_catalog'::regnamespace OR a.atttypid = c.opcintype)";

/// A range of blocks. The primary's server has quoted all names.
#[derive(Serialize, Deserialize)]
pub struct Chunk {
    table: String,
    columns: String,
    key: String,
    /// The rows that count. For an index, those that it does not find.
    filter: String,
    from: u64,
    to: u64,
}

pub async fn plan(reader: &mut Reader, object: &DataObject, from: u64, rows: u64) -> Result<Plan> {
    let database = Some(object.database.as_str());
    let found = reader.query(database, TABLE, &[&object.table]).await?.concat();
    let Ok([table, kind, persistence, populated, blocks, columns, key]) =
        <[String; 7]>::try_from(found)
    else {
        return Ok(Plan::gone());
    };
    let skip = |why: &str| Ok(Plan::Skip(why.into()));
    match (kind.as_str(), persistence.as_str(), populated.as_str()) {
        ("S", ..) => return skip("a sequence is ahead on the standbys by design"),
        ("f", ..) => return skip("a foreign table stores no rows"),
        (_, "u", _) => return skip("an unlogged table is not replicated"),
        (.., "f") => return skip("the materialized view is not populated"),
        ("r" | "m", ..) => {}
        _ => return Ok(Plan::gone()),
    }
    let blocks: u64 = blocks.parse()?;
    let next = Some(from + rows.div_ceil(ROWS_PER_BLOCK)).filter(|next| *next < blocks);
    let to = next.unwrap_or(u32::MAX.into());
    let mut chunk = Chunk { table, columns, key, filter: "true".into(), from, to };
    if object.kind == ObjectKind::Index {
        let found = reader.query(database, LOOKUP, &[&object.index]).await?.concat();
        let [lookup, has_key, name] = &found[..] else {
            return skip(
                "only valid B-tree and hash indexes on all rows of plain columns are read",
            );
        };
        // Without the index, each lookup would scan the table. The cast then fails instead.
        chunk.filter = format!(
            "'{}'::regclass IS NOT NULL AND {has_key} AND NOT EXISTS (SELECT FROM \
             (SELECT i.ctid AS at, row_number() OVER (ROWS CURRENT ROW) AS n \
             FROM ONLY {} i WHERE {lookup}) f WHERE f.at = h.ctid OR f.n >= {DUPLICATES_MAX} OFFSET 0)",
            object.index.replace('\'', "''"),
            chunk.table
        );
        let explain = format!("EXPLAIN {}", chunk.query(&Select::Total));
        let plan = match reader.query(database, &explain, &[]).await {
            Err(error) if lacks_operator(&error) => {
                return skip("a lookup of its key needs a cast");
            }
            plan => plan?.concat().concat(),
        };
        if !plan.contains(&format!(" using {name} on ")) {
            return skip("the planner does not use this index to look up its key");
        }
    }
    Ok(Plan::Chunk { chunk: serde_json::to_value(chunk)?, next: next.map(Into::into) })
}

/// Whether an operator is undefined or ambiguous, as for a domain over an enum.
fn lacks_operator(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Error::Query { code: Some(code), .. })
        if ["42883", "42725"].contains(&code.as_str()))
}

impl Chunk {
    /// The query for name, row count and checksum. A row's name is its block and a hash of its key.
    pub fn query(&self, select: &Select) -> String {
        let Self { table, columns, key, filter, from, to } = self;
        let hash = |columns: &str| format!("hashtextextended(concat(ROW({columns})), 0)");
        let (key, content) = (hash(key), hash(&format!("h.xmin{columns}")));
        let name = format!("concat(split_part(substr(concat(h.ctid), 2), ',', 1), ' ', {key})");
        let bucket = |count| format!("abs({key} % {count})");
        let range = format!("h.ctid >= '({from},0)' AND h.ctid < '({to},0)'");
        let sums = format!("count(*), sum({content}) FROM ONLY {table} h WHERE {filter}");
        match select {
            Select::Any => {
                format!("SELECT '', 0, 0 FROM ONLY {table} WHERE ctid >= '(0,0)' LIMIT 1")
            }
            Select::Total => format!("SELECT '', {sums} AND {range}"),
            Select::Buckets(count) => {
                format!("SELECT {}, {sums} AND {range} GROUP BY 1", bucket(count))
            }
            Select::InBuckets(count, buckets) => format!(
                "SELECT {name}, {sums} AND {range} AND {} IN ({}) GROUP BY 1 LIMIT {}",
                bucket(count),
                number_list(buckets),
                ITEMS_MAX + 1
            ),
            Select::Items(names) => {
                let parse = |name: &String| {
                    let (block, key) = name.split_once(' ')?;
                    Some((block.parse::<u64>().ok()?, key.parse::<i64>().ok()?.to_string()))
                };
                let (blocks, keys): (BTreeSet<_>, Vec<_>) = names.iter().filter_map(parse).unzip();
                format!(
                    "SELECT r.* FROM unnest('{{{}}}'::int8[]) b(n), LATERAL (SELECT {name}, {sums} \
                     AND h.ctid >= format('(%s,0)', b.n)::tid AND h.ctid < format('(%s,0)', b.n + 1)::tid \
                     AND {key} = ANY ('{{{}}}'::int8[]) GROUP BY 1) r",
                    number_list(&blocks),
                    keys.join(",")
                )
            }
        }
    }
}
