//! Reads YAML as Patroni does: version 1.1, in which `on` and `no` are booleans, `<<` merges
//! mappings, and a repeated key replaces the earlier one. Numbers keep their text, such as `0600`.

use serde_json::{Map, Value};
use std::{collections::BTreeMap, str::Chars};
use yaml_rust2::{
    parser::{Event, Parser},
    scanner::TScalarStyle,
};

/// The deepest nesting. Patroni's settings need five levels.
const DEPTH_MAX: usize = 32;
/// The most text that aliases may repeat, in bytes.
const ALIASED_MAX: usize = 1 << 20;

struct Reader<'a> {
    parser: Parser<Chars<'a>>,
    anchors: BTreeMap<usize, Value>,
    aliased: usize,
}

/// Parses a file that holds one mapping.
pub fn parse(text: &str) -> Result<Value, String> {
    let parser = Parser::new_from_str(text);
    let mut reader = Reader { parser, anchors: BTreeMap::new(), aliased: 0 };
    let value = reader.node(0)?.filter(Value::is_object).ok_or("it is not a YAML mapping")?;
    match reader.node(0)? {
        None => Ok(value),
        Some(_) => Err("it has more than one YAML document".into()),
    }
}

impl Reader<'_> {
    /// The next node, or `None` at the end of a collection or of the file.
    fn node(&mut self, depth: usize) -> Result<Option<Value>, String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested more than {DEPTH_MAX} deep"));
        }
        let (anchor, value) = loop {
            match self.parser.next_token().map_err(|error| error.to_string())?.0 {
                Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => return Ok(None),
                Event::Scalar(text, TScalarStyle::Plain, anchor, _) => break (anchor, plain(text)),
                Event::Scalar(text, _, anchor, _) => break (anchor, text.into()),
                Event::MappingStart(anchor, _) => break (anchor, self.mapping(depth + 1)?),
                Event::SequenceStart(anchor, _) => {
                    let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                    break (anchor, Value::Array(items.collect::<Result<_, _>>()?));
                }
                Event::Alias(anchor) => {
                    let value = self.anchors.get(&anchor).ok_or("an alias refers to itself")?;
                    if depth + depth_of(value) > DEPTH_MAX {
                        return Err(format!("an alias nests it more than {DEPTH_MAX} deep"));
                    }
                    self.aliased += value.to_string().len();
                    if self.aliased > ALIASED_MAX {
                        return Err("its aliases repeat more than 1 MiB".into());
                    }
                    break (0, value.clone());
                }
                _ => {}
            }
        };
        if anchor != 0 {
            self.anchors.insert(anchor, value.clone());
        }
        Ok(Some(value))
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, String> {
        let mut map = Map::new();
        while let Some(key) = self.node(depth)? {
            if key.is_object() || key.is_array() {
                return Err("a key is a mapping or a list".into());
            }
            let key = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
            let value = self.node(depth)?.unwrap_or_default();
            if key != "<<" {
                map.insert(key, value);
                continue;
            }
            let merged = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
            for (key, value) in merged.iter().filter_map(Value::as_object).flatten() {
                map.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        Ok(Value::Object(map))
    }
}

fn depth_of(value: &Value) -> usize {
    let fields = value.as_object().into_iter().flat_map(Map::values);
    value
        .as_array()
        .into_iter()
        .flatten()
        .chain(fields)
        .map(|it| 1 + depth_of(it))
        .max()
        .unwrap_or(0)
}

fn plain(text: String) -> Value {
    match text.to_ascii_lowercase().as_str() {
        "" | "~" | "null" => Value::Null,
        "true" | "yes" | "on" => true.into(),
        "false" | "no" | "off" => false.into(),
        _ => text.into(),
    }
}
