//! Lists the pages of `docs/errors/`, so that `sempre explain` needs no file at run time.

use std::{env, fs, io, path::Path};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=../../docs/errors");
    let mut rows = Vec::new();
    for entry in fs::read_dir("../../docs/errors")? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if let Some(code) = name.strip_suffix(".md").filter(|code| code.starts_with("SEMPRE-")) {
            rows.push(format!("({code:?}, {:?})", fs::read_to_string(&path)?));
        }
    }
    rows.sort();
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&out).join("error_pages.rs"), format!("&[{}]", rows.join(",\n")))
}
