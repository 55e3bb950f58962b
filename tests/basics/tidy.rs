//! Rules for the files of the repository that neither the compiler nor clippy checks.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{files, root, rust_files};

const FILE_LINES_MAX: usize = 800;

#[test]
fn files_are_short() {
    let mut sources = rust_files(&["src", "tests", "tools", "benches"]);
    sources.extend(["tests", "tools"].iter().flat_map(|dir| files(&root().join(dir), "py")));
    let long = sources.iter().filter(|source| source.text.lines().count() > FILE_LINES_MAX);
    let long: Vec<&str> = long.map(|source| source.path.as_str()).collect();
    assert!(long.is_empty(), "over {FILE_LINES_MAX} lines: {long:?}");
}

/// For a text that begins with `(`: whether these parentheses contain a comma of their own, and the text after them.
fn skip_parentheses(text: &str) -> Option<(bool, &str)> {
    let inside = text.strip_prefix('(')?;
    let mut depth = 0;
    let mut has_comma = false;
    for (at, letter) in inside.char_indices() {
        match letter {
            ')' if depth == 0 => return Some((has_comma, inside[at + 1..].trim_start())),
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            ',' if depth == 0 => has_comma = true,
            _ => {}
        }
    }
    None
}

/// Whether the text begins with a statement that sets several values from a tuple literal.
fn unpacks_tuple_literal(text: &str) -> bool {
    let text = text.strip_prefix("let ").unwrap_or(text);
    let Some((true, mut rest)) = skip_parentheses(text) else { return false };
    if let Some((_, after_type)) = rest.strip_prefix(": ").and_then(skip_parentheses) {
        rest = after_type;
    }
    let value = rest.strip_prefix('=').map(str::trim_start);
    value.and_then(skip_parentheses).is_some_and(|(is_tuple, after)| is_tuple && !after.starts_with('.'))
}

/// A reader would have to count positions, and could miss a mutation.
#[test]
fn one_statement_sets_one_value() {
    let mut found = Vec::new();
    for source in rust_files(&["src", "tests", "tools", "benches"]) {
        let mut rest = source.text.as_str();
        for (number, line) in (1..).zip(source.text.split_inclusive('\n')) {
            let match_arm = line.find("=> ").map(|at| &rest[at + "=> ".len()..]);
            if unpacks_tuple_literal(rest.trim_start_matches(' '))
                || match_arm.is_some_and(unpacks_tuple_literal)
            {
                found.push(format!("{}:{number}", source.path));
            }
            rest = &rest[line.len()..];
        }
    }
    assert!(found.is_empty(), "write a statement for each value: {found:#?}");
}

#[test]
fn tuple_literals_are_told_from_other_values() {
    for packed in ["let (a, b) = (f(1), 2);", "(s.a, b) =\n (1, 2);", "let (a, b): (u8, u8) = (1, 2);"] {
        assert!(unpacks_tuple_literal(packed), "{packed}");
    }
    for allowed in ["let (a, b) = f(1, 2);", "let (a, b) = (0..f(1, 2)).unzip();", "(a, b) == (1, 2)"] {
        assert!(!unpacks_tuple_literal(allowed), "{allowed}");
    }
}

/// The test runner shows 'ok' for such a test, and hides what it prints.
#[test]
fn no_test_is_skipped_in_silence() {
    for source in rust_files(&["src", "tests", "tools", "benches"]) {
        let is_silent = |line: &&str| {
            line.trim_start().starts_with(concat!("#[", "ignore"))
                || line.contains(concat!("println!(\"", "skip"))
        };
        let found = source.text.lines().find(is_silent);
        assert_eq!(found, None, "{}: use `require` or `skip` of tests/needs", source.path);
    }
}

/// `cargo test` leaves out programs with `test = false`.
#[test]
fn each_test_program_is_run() {
    let read = |path: &str| fs::read_to_string(root().join(path)).expect("a file");
    let scripts = read(".ci/run") + &read(".ci/deep");
    let lines = scripts.lines().filter(|line| {
        ["_tests ", "--test "].iter().any(|word| line.contains(word)) || line.contains("for program in")
    });
    let words: BTreeSet<&str> = lines.flat_map(|line| line.split([' ', ';'])).collect();
    let manifests = ["Cargo.toml", "benches/Cargo.toml", "tools/lab/Cargo.toml"].map(read).concat();
    let tables = manifests.split("[[test]]\nname = \"").skip(1);
    let programs: Vec<&str> = tables.filter_map(|table| table.split('"').next()).collect();
    assert!(programs.len() > 5, "{programs:?}");
    for program in programs {
        assert!(words.contains(program), "neither .ci/run nor .ci/deep runs the test program {program}");
    }
}

/// A name without a test would be skipped in silence.
#[test]
fn each_long_test_exists() {
    let list = fs::read_to_string(root().join(".ci/long-tests")).expect("the list");
    let code =
        String::from_iter(rust_files(&["tests", "tools/lab/tests"]).into_iter().map(|source| source.text));
    let names = Vec::from_iter(list.lines().filter_map(|line| line.rsplit_once("::")).map(|(_, name)| name));
    assert!(!names.is_empty());
    for name in names {
        assert!(code.contains(&format!("fn {name}(")), ".ci/long-tests names the unknown test {name}");
    }
}

/// `cargo test` compiles them with the feature `internals`, which users don't have.
#[test]
fn examples_use_no_internal_module() {
    let sources = rust_files(&["src"]);
    let modules: BTreeSet<&str> =
        sources.iter().flat_map(|source| source.path.split('/').skip(1).take(2)).collect();
    assert!(modules.contains("raft"), "{modules:?}");
    for source in &sources {
        let is_documentation = |line: &&str| line.starts_with("///") || line.starts_with("//!");
        let text: String = source.text.lines().map(str::trim_start).filter(is_documentation).collect();
        for example in text.split("```").skip(1).step_by(2) {
            for path in example.split("tercet::").skip(1) {
                let path = path.split([';', '(']).next().unwrap_or_default();
                let mut names = path.split(['{', ',']).filter_map(|name| name.trim().split("::").next());
                let found = names.find(|name| modules.contains(name));
                assert_eq!(found, None, "an example in {} uses an internal module", source.path);
            }
        }
    }
}

/// The name of a test contains the number of its defect in `docs/PITFALLS.md`.
#[test]
fn each_pitfall_has_a_test() {
    let tests: String = rust_files(&["src", "tools/lab"]).into_iter().map(|source| source.text).collect();
    let page = fs::read_to_string(root().join("docs/PITFALLS.md")).expect("the list");
    let numbers = page.lines().filter_map(|line| line.split_once(". ").map(|(number, _)| number));
    let numbers: Vec<&str> =
        numbers.filter(|number| number.starts_with(|c: char| c.is_ascii_digit())).collect();
    assert!(numbers.len() > 60, "{numbers:?}");
    for number in numbers {
        let is_named = [format!("fn pitfall_{number}_"), format!("_and_{number}_")];
        assert!(is_named.iter().any(|name| tests.contains(name)), "pitfall {number} has no test");
    }
}

#[test]
fn documents_are_linked_and_links_work() {
    let mut waiting = vec![root().join("README.md")];
    let mut reached = BTreeSet::new();
    let mut broken = Vec::new();
    while let Some(page) = waiting.pop() {
        if !reached.insert(page.clone()) {
            continue;
        }
        let dir = page.parent().expect("a directory");
        for target in links(&fs::read_to_string(&page).expect("a page")) {
            let (file, anchor) = target.split_once('#').unwrap_or((&target, ""));
            let file = if file.is_empty() { Ok(page.clone()) } else { dir.join(file).canonicalize() };
            match file {
                Ok(file) if file.extension().is_none_or(|extension| extension != "md") => {}
                Ok(file) if anchor.is_empty() || has_anchor(&file, anchor) => waiting.push(file),
                _ => broken.push(format!("{}: {target}", page.display())),
            }
        }
    }
    assert!(broken.is_empty(), "dead links: {broken:?}");
    let pages = files(&root().join("docs"), "md").into_iter().map(|page| canonical(&root().join(page.path)));
    let lost: Vec<PathBuf> = pages.filter(|page| !reached.contains(page)).collect();
    assert!(lost.is_empty(), "no page links to {lost:?}");
}

/// GitHub makes an anchor from each heading: small letters, `-` for a space, and no punctuation.
fn has_anchor(page: &Path, anchor: &str) -> bool {
    let text: String = fs::read_to_string(page).expect("a page").split("```").step_by(2).collect();
    let anchor_of = |heading: &str| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.replace(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_'), "")
    };
    text.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor)
}

/// The paths in backticks, which tell contributors where to look.
#[test]
fn documents_name_existing_files() {
    let is_path =
        |word: &&str| ["src/", "tests/", "tools/", "benches/"].iter().any(|dir| word.starts_with(dir));
    for page in files(&root().join("docs"), "md") {
        let paths = page.text.split('`').filter(is_path).filter(|path| !path.contains([' ', '*']));
        paths.for_each(|path| assert!(root().join(path).exists(), "{}: {path} is missing", page.path));
    }
}

fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().expect("a file")
}

/// Returns the targets of `[text](target)` that are in the repository.
fn links(text: &str) -> Vec<String> {
    // Lambdas in C++ look like links.
    let text: String = text.split("```").step_by(2).collect();
    let targets = text.split("](").skip(1).map(|rest| rest.split([')', ' ']).next().unwrap_or_default());
    targets.filter(|target| !target.is_empty() && !target.contains("://")).map(str::to_owned).collect()
}
