//! Reads the pages in `docs/` and the hex dumps in `dumps/`.

#![allow(dead_code, reason = "each test program uses its own part")]

use std::path::{Path, PathBuf};

// Like the names of pages, these are relative to `docs/`.
pub const STORED_DUMPS: &str = "../tools/lab/tests/lab/dumps/stored.md";
pub const MESSAGE_DUMPS: &str = "../tools/lab/tests/lab/dumps/messages.md";
/// The messages of the previous release. Replace the file at a release, and never edit it.
pub const RELEASED_DUMPS: &str = "../tools/lab/tests/lab/dumps/messages-0.6.0.md";

pub fn path(page: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page)
}

pub fn read(page: &str) -> String {
    std::fs::read_to_string(path(page)).expect("the page is readable")
}

/// Formats a number like the pages: 1,278,976.
pub fn grouped(number: usize) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}

/// Name and bytes of each block that starts with "```hex NAME". Text before `:` and after `#` is a comment.
pub fn hex_dumps(page: &str) -> Vec<(String, Vec<u8>)> {
    let text = read(page);
    let blocks = text.split("\n```hex ").skip(1).map(|block| {
        let (name, rest) = block.split_once('\n').expect("a name");
        let (body, _) = rest.split_once("\n```").expect("the end of the block");
        let lines = body.lines().map(|line| line.split('#').next().unwrap_or_default());
        let digits = lines.map(|line| line.split_once(':').map_or(line, |(_, bytes)| bytes));
        let digits: String = digits.flat_map(str::chars).filter(|c| !c.is_whitespace()).collect();
        let bytes = data_encoding::HEXLOWER.decode(digits.as_bytes());
        (name.trim().to_owned(), bytes.unwrap_or_else(|error| panic!("docs/{page}, {name}: {error}")))
    });
    blocks.collect()
}

/// All that show stored bytes.
pub fn stored_dumps() -> Vec<(String, Vec<u8>)> {
    [hex_dumps("internals/PROTOCOL.md"), hex_dumps(STORED_DUMPS)].concat()
}

pub fn stored_dump(name: &str) -> Vec<u8> {
    let found = stored_dumps().into_iter().find(|(found, _)| found == name);
    found.unwrap_or_else(|| panic!("there is no block '```hex {name}'")).1
}
