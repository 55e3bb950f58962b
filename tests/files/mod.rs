//! Finds files of the repository, for tests that check them.

#![allow(dead_code)] // Each test uses its own part.

use std::fs;
use std::path::{Path, PathBuf};

pub struct Source {
    /// Relative to the root of the repository.
    pub path: String,
    pub text: String,
}

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The code block of a page after the comment with this name.
pub fn code_block(page: &str, name: &str) -> String {
    let page = fs::read_to_string(root().join(page)).expect("the page");
    let (_, rest) = page.split_once(&format!("<!-- {name} -->\n```")).expect("a comment with the name");
    let (_, block) = rest.split_once('\n').expect("a language");
    block.split("```\n").next().expect("an end").to_owned()
}

/// All code blocks of a page in this language. A block in a list loses the list's indentation.
pub fn code_blocks(page: &str, language: &str) -> Vec<String> {
    let page = fs::read_to_string(root().join(page)).expect("the page");
    let mut lines = page.split_inclusive('\n');
    let mut blocks = Vec::new();
    while let Some(line) = lines.next() {
        if let Some(indentation) = line.strip_suffix(&format!("```{language}\n")) {
            let block = lines.by_ref().take_while(|line| line.trim() != "```");
            blocks.push(block.map(|line| line.strip_prefix(indentation).unwrap_or(line)).collect());
        }
    }
    blocks
}

/// The first code block in this language that contains the text.
#[track_caller]
pub fn find_block(page: &str, language: &str, part: &str) -> String {
    code_blocks(page, language).into_iter().find(|block| block.contains(part)).expect("such a block")
}

pub fn rust_files(dirs: &[&str]) -> Vec<Source> {
    let found: Vec<Source> = dirs.iter().flat_map(|dir| files(&root().join(dir), "rs")).collect();
    assert!(!found.is_empty());
    found
}

/// All files with this extension, except those in hidden directories such as `.venv`.
pub fn files(dir: &Path, extension: &str) -> Vec<Source> {
    let mut found = Vec::new();
    let mut waiting: Vec<PathBuf> = vec![dir.to_owned()];
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(&path).expect("a directory").map(|entry| entry.expect("an entry"));
            let visible = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
            waiting.extend(visible.map(|entry| entry.path()));
        } else if path.extension().is_some_and(|found| found == extension) {
            let text = fs::read_to_string(&path).expect("a text file");
            let path = path.strip_prefix(root()).expect("a path below the root").display().to_string();
            found.push(Source { path, text });
        }
    }
    found
}
