//! Modules of `src/` import only the modules that `docs/CODE_STRUCTURE.md` allows. The compiler can't check this within
//! one crate.

use crate::files::{Source, rust_files};

const LAYERS_0_TO_2: &[&str] = &["base", "entry", "raft", "stream", "metrics", "net", "log", "protocol"];

/// Modules and their allowed imports. The longest matching name applies.
const RULES: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("entry", &["base"]),
    ("raft", &["base"]),
    ("stream", &["base", "entry"]),
    ("metrics", &["base"]),
    ("net", &["base"]),
    ("http", &["net"]),
    ("log", &["base", "entry", "raft"]),
    ("protocol::frame", &["base"]),
    ("protocol::client", &["base", "entry", "protocol::frame"]),
    ("protocol::peer", &["base", "entry", "raft", "protocol::frame"]),
    ("agent", LAYERS_0_TO_2),
    ("runtime", &["base", "entry", "raft", "stream", "metrics", "net", "log", "protocol", "agent"]),
    ("config", &["base", "entry", "stream"]),
    ("client", &["base", "entry", "net", "protocol::frame", "protocol::client"]),
    (
        "node",
        &[
            "base", "entry", "raft", "stream", "metrics", "net", "http", "log", "protocol", "agent",
            "runtime", "config",
        ],
    ),
    ("service", &["base", "agent", "client", "node"]),
    ("cli", &["base", "entry", "metrics", "http", "log", "client", "config", "node"]),
];

fn is_within(path: &str, module: &str) -> bool {
    path == module || path.strip_prefix(module).is_some_and(|rest| rest.starts_with("::"))
}

/// `src/raft/log.rs` → `raft::log`.
fn module_of(path: &str) -> String {
    let path = path.trim_start_matches("src/").trim_end_matches(".rs").trim_end_matches("/mod");
    path.replace('/', "::")
}

/// The forbidden imports of a file, as `file:line: import`.
fn violations(source: &Source) -> Vec<String> {
    let module = module_of(&source.path);
    let rules = RULES.iter().filter(|(name, _)| is_within(&module, name));
    let Some((own, allowed)) = rules.max_by_key(|(name, _)| name.len()) else { return Vec::new() };
    let mut found = Vec::new();
    for (number, line) in source.text.lines().enumerate() {
        if line.trim_start().starts_with("//") {
            continue;
        }
        for path in line.split("crate::").skip(1) {
            let is_path = |c: char| c.is_alphanumeric() || matches!(c, '_' | ':');
            // `crate::{a, b}` counts as forbidden, because it hides the names of the modules.
            let path = path.split(|c| !is_path(c)).next().unwrap_or_default();
            let is_public_item = path.chars().next().is_none_or(char::is_uppercase);
            if own == &"cli" && is_public_item {
                continue;
            }
            if !is_within(path, own) && !allowed.iter().any(|module| is_within(path, module)) {
                found.push(format!("{}:{}: crate::{path}", source.path, number + 1));
            }
        }
    }
    found
}

#[test]
fn modules_import_only_lower_layers() {
    let sources = rust_files(&["src"]);
    let inner = sources.iter().filter(|source| source.path.matches('/').count() > 1);
    let found: Vec<String> = inner.flat_map(violations).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn forbidden_imports_are_found() {
    let check = |path: &str, text: &str| violations(&Source { path: path.to_owned(), text: text.to_owned() });
    assert_eq!(check("src/raft/a.rs", "use crate::base::ids::Term;\nuse crate::raft::X;"), [""; 0]);
    assert_eq!(check("src/raft/a.rs", "\nuse crate::log::X;"), ["src/raft/a.rs:2: crate::log::X"]);
    assert_eq!(check("src/raft/a.rs", "use crate::{base, log};").len(), 1);
    assert_eq!(check("src/protocol/client/a.rs", "use crate::protocol::peer::X;").len(), 1);
}
