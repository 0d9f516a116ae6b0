//! Plans and reads the key ranges of a table. A table without a usable key is one chunk.

use super::{Reader, table_name};
use anyhow::{Context, Result, ensure};
use sempre_engine::compare::{DataObject, ITEMS_MAX, Plan, Select, number_list};
use sempre_mysql::{Flavour, identifier, quoted};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The storage engines that keep rows on the server's disk. Any restart empties a MEMORY table.
const LOCAL_ENGINES: [&str; 6] = ["InnoDB", "MyISAM", "Aria", "ARCHIVE", "CSV", "ROCKSDB"];

/// The end of a current row's period, in UTC. From MariaDB 11.5 on, it can be later.
const END_OF_TIME: &str = "TIMESTAMP'2038-01-19 03:14:07.999999'";

/// How the value of a key column is written in SQL.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Literal {
    Number,
    Quoted,
    Bytes,
    Text { charset: String, collation: String },
}

/// The leading columns of an index, as far as their values can be written exactly and compare in
/// the index's order. A row's name is their values in hexadecimal.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Key(Vec<(String, Literal)>);

/// A range of rows, as parts of a statement.
#[derive(Serialize, Deserialize)]
pub struct Chunk {
    source: String,
    checksum: String,
    key: Key,
    range: String,
    /// In a system-versioned table, the condition for the rows that an ordinary query finds.
    is_current: Option<String>,
    pub has_row_locks: bool,
}

pub async fn plan(
    reader: &mut Reader,
    object: &DataObject,
    from: &Value,
    rows: u64,
) -> Result<Plan> {
    let table = table_name(object);
    let (schema, name) = (quoted(&object.database), quoted(&object.table));
    let of_table = format!("TABLE_SCHEMA = {schema} AND TABLE_NAME = {name}");
    let kind = format!(
        "SELECT TABLE_TYPE, ENGINE FROM information_schema.TABLES \
         WHERE {of_table} AND TABLE_TYPE <> 'VIEW'"
    );
    let mut columns = reader.query_if_exists(&format!("SHOW FULL COLUMNS FROM {table}")).await?;
    if columns.is_empty() {
        return Ok(Plan::gone());
    }
    let found = reader.query(&kind).await?.concat();
    let [kind, engine] = &found[..] else { anyhow::bail!("the table is being changed") };
    ensure!(!engine.is_empty(), "the table could not be opened");
    if kind == "SEQUENCE" {
        return Ok(Plan::Skip("each server caches the values of a sequence".into()));
    }
    if !LOCAL_ENGINES.contains(&engine.as_str()) {
        return Ok(Plan::Skip(format!("tables of the storage engine {engine} are not read")));
    }
    let (mut source, mut is_current) = (table.clone(), None);
    if kind == "SYSTEM VERSIONED" {
        source += " FOR SYSTEM_TIME ALL";
        is_current = Some(current_rows(reader, &of_table, &mut columns).await?);
    }
    let mut indexes = reader.query(&format!("SHOW INDEX FROM {table}")).await?;
    // The column is `Ignored` in MariaDB, and `Visible` in MySQL.
    let hidden = if reader.flavour() == Flavour::Mariadb { "YES" } else { "NO" };
    indexes.retain(|part| part[13] != hidden);
    let key = Key::choose(&indexes, &columns);
    let (mut range, mut next) = ("TRUE".to_owned(), None);
    if !key.0.is_empty() {
        source += &format!(" FORCE INDEX ({})", identifier(&indexes[0][2]));
        // The table is read again from its start if its key has changed.
        let from: Option<(Key, String)> = serde_json::from_value(from.clone())?;
        if let Some((_, name)) = from.filter(|(previous, _)| *previous == key) {
            range = key.condition(&name, ">", ">")?;
        }
        let order = key.0.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        let last = format!(
            "SELECT {} FROM {source} WHERE {range} ORDER BY {order} LIMIT 1 OFFSET {rows}",
            key.name()
        );
        if let Some(name) = reader.query(&last).await?.concat().pop() {
            range = format!("{range} AND {}", key.condition(&name, "<", "<=")?);
            next = Some(serde_json::to_value((&key, name))?);
        }
    }
    let has_row_locks = engine == "InnoDB";
    let checksum = checksum(&columns, is_current.as_deref());
    let chunk = Chunk { source, checksum, key, range, is_current, has_row_locks };
    Ok(Plan::Chunk { chunk: serde_json::to_value(chunk)?, next })
}

/// The condition for the current rows of a system-versioned table. A DELETE changes only the end of
/// a row's period, and `SHOW COLUMNS` lists that column only if the table declares it.
///
/// Removes a period of transaction IDs from `columns`, because each server has its own IDs.
async fn current_rows(
    reader: &mut Reader,
    of_table: &str,
    columns: &mut Vec<Vec<String>>,
) -> Result<String> {
    let period = format!(
        "SELECT COLUMN_NAME, DATA_TYPE FROM information_schema.COLUMNS WHERE {of_table} \
         AND GENERATION_EXPRESSION IN ('ROW START', 'ROW END') ORDER BY GENERATION_EXPRESSION"
    );
    Ok(match &reader.query(&period).await?.concat()[..] {
        [end, kind, start, _] if kind == "bigint" => {
            columns.retain(|column| column[0] != *end && column[0] != *start);
            format!("{} = {}", identifier(end), u64::MAX)
        }
        [end, ..] => format!("{} >= {END_OF_TIME}", identifier(end)),
        [] => format!("row_end >= {END_OF_TIME}"),
    })
}

/// The type in a row of `SHOW FULL COLUMNS`, without its length and attributes.
fn base_type(column: &[String]) -> &str {
    column[1].split(['(', ' ']).next().unwrap_or_default()
}

fn is_exact_number(column: &[String]) -> bool {
    ["tinyint", "smallint", "mediumint", "int", "bigint", "decimal"].contains(&base_type(column))
}

/// The checksum of a row. Each value becomes a number first, so that neither separators, character
/// sets nor `max_allowed_packet` matter. CRC-32 is linear; the second pass over its decimal digits
/// keeps two opposite changes from cancelling out.
fn checksum(columns: &[Vec<String>], is_current: Option<&str>) -> String {
    let mut values = is_current.map(|condition| format!(", {condition}")).unwrap_or_default();
    for column in columns.iter().filter(|column| !column[6].contains("VIRTUAL")) {
        let name = identifier(&column[0]);
        let value = match base_type(column) {
            _ if is_exact_number(column) => name,
            // A FLOAT is printed with only six digits.
            "float" => format!("{name} + 0e0"),
            _ => format!("CRC32({name})"),
        };
        values += &if column[3] == "YES" {
            format!(", IFNULL(CONCAT({value}), 'n')")
        } else {
            format!(", {value}")
        };
    }
    format!("CRC32(CRC32(CONCAT_WS(',', ''{values})))")
}

impl Key {
    /// The key of the first index of `SHOW INDEX`, if that is unique. A primary key comes first.
    fn choose(indexes: &[Vec<String>], columns: &[Vec<String>]) -> Self {
        let part = |part: &Vec<String>| {
            let is_ordered = part[5] == indexes[0][5] && part[7].is_empty() && part[10] == "BTREE";
            let is_usable = part[2] == indexes[0][2] && part[1] == "0" && is_ordered;
            let column = columns.iter().find(|c| is_usable && c[0] == part[4] && c[3] == "NO")?;
            let literal = match base_type(column) {
                _ if is_exact_number(column) => Literal::Number,
                "date" | "datetime" | "timestamp" | "time" | "uuid" | "inet6" => Literal::Quoted,
                "binary" | "varbinary" => Literal::Bytes,
                "char" | "varchar" => {
                    let charset = column[2].split('_').next()?.to_owned();
                    Literal::Text { charset, collation: column[2].clone() }
                }
                _ => return None,
            };
            Some((identifier(&column[0]), literal))
        };
        Self(indexes.iter().map_while(part).collect())
    }

    /// The expression for a row's name.
    fn name(&self) -> String {
        let values: Vec<_> =
            self.0.iter().map(|(name, _)| format!("HEX(CONCAT({name}))")).collect();
        format!("CONCAT_WS(',', {})", values.join(", "))
    }

    /// Each column with its value in the row of this name.
    fn values(&self, name: &str) -> Result<Vec<(&str, String)>> {
        let mut values = Vec::new();
        for ((column, literal), hex) in self.0.iter().zip(name.split(',')) {
            let bytes = hex::decode(hex).context("a key is not hexadecimal")?;
            let text = String::from_iter(bytes.into_iter().map(char::from));
            let value = match literal {
                Literal::Number if text.bytes().all(|b| b"-.0123456789".contains(&b)) => text,
                Literal::Number | Literal::Quoted => quoted(&text),
                Literal::Bytes => format!("X'{hex}'"),
                Literal::Text { charset, collation } => {
                    format!("_{charset} X'{hex}' COLLATE {collation}")
                }
            };
            values.push((column.as_str(), value));
        }
        Ok(values)
    }

    /// Compares the key with a row's, in a form for which the optimizer uses the index. `last` is the
    /// operator for the last column.
    fn condition(&self, name: &str, operator: &str, last: &str) -> Result<String> {
        let mut values = self.values(name)?.into_iter().rev();
        let (column, value) = values.next().context("the table has no key")?;
        Ok(values.fold(
            format!("{column} {last} {value}"),
            |rest, (column, value)| match operator {
                "=" => format!("{column} = {value} AND {rest}"),
                _ => format!("({column} {operator} {value} OR {column} = {value} AND {rest})"),
            },
        ))
    }
}

impl Chunk {
    /// The query for name, row count and checksum. Without a key, a row's name is its checksum.
    pub fn query(&self, select: &Select) -> Result<String> {
        let Self { source, checksum, key, range, is_current, .. } = self;
        let is_current = is_current.as_deref().unwrap_or("TRUE");
        let name = if key.0.is_empty() { checksum.clone() } else { key.name() };
        let sums = format!("COUNT(*), SUM({checksum}) FROM {source} WHERE");
        Ok(match select {
            Select::Any => format!("SELECT '', 0, 0 FROM {source} WHERE {is_current} LIMIT 1"),
            Select::Total => format!("SELECT '', {sums} {range}"),
            Select::Buckets(count) => {
                format!("SELECT CRC32({name}) % {count}, {sums} {range} GROUP BY 1")
            }
            Select::InBuckets(count, buckets) => format!(
                "SELECT {name}, {sums} {range} AND CRC32({name}) % {count} IN ({}) GROUP BY 1 LIMIT {}",
                number_list(buckets),
                ITEMS_MAX + 1
            ),
            Select::Items(names) if key.0.is_empty() => {
                let names =
                    names.iter().map(|name| name.parse()).collect::<Result<Vec<u64>, _>>()?;
                format!("SELECT {name}, {sums} {name} IN ({}) GROUP BY 1", number_list(&names))
            }
            Select::Items(names) => {
                let rows = names.iter().map(|name| key.condition(name, "=", "="));
                let rows = rows.collect::<Result<Vec<_>>>()?.join(" OR ");
                format!("SELECT {name}, {sums} {rows} GROUP BY 1")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn chunk_of_release_0_4_0_keeps_every_field() {
        use sempre_test_support::released::{assert_round_trip, fixture, read_json};
        let calls = read_json(&fixture("c1b24fc4", "state/compare-calls.json"));
        assert_round_trip::<super::Chunk>(&calls[0]["request"]["Read"]["chunk"]);
    }
}
