//! A node accepts the settings that the manual shows.

use tercet::Settings;

use crate::files::{code_blocks, files, find_block, root};

/// The settings of one node, with these lines added.
fn load_with(lines: &str) -> Settings {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let node = find_block("docs/SERVICES.md", "toml", "cluster =");
    std::fs::write(&file, node + lines).expect("a writable file");
    Settings::from_file(file.path()).unwrap_or_else(|error| panic!("{error}:\n{lines}"))
}

#[test]
fn sections_are_valid() {
    /// Whole files and permissions, with which other tests start nodes.
    const OTHER_STARTS: [&str; 3] = ["cluster =", "[billing]", "[operator]"];
    let pages = files(&root().join("docs"), "md");
    let written_pages = pages.iter().filter(|page| page.path != "docs/REFERENCE.md");
    let mut sections = Vec::from_iter(written_pages.flat_map(|page| code_blocks(&page.path, "toml")));
    sections.retain(|block| !OTHER_STARTS.iter().any(|start| block.starts_with(start)));
    assert!(!sections.is_empty());
    for section in sections {
        load_with(&section);
    }
}

#[test]
fn design_page_shows_the_defaults() {
    let shown = find_block("docs/DESIGN.md", "toml", "[election]");
    assert_eq!(load_with(&shown).render(), load_with("").render());
}
