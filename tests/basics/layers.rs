//! Within a crate, modules import only the modules that `docs/CODE_STRUCTURE.md` allows, and never in a circle. The compiler checks only
//! which crate uses which.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tercet::entry::CLUSTER_VERSION_MIN;

use crate::files::{Source, rust_files};

/// Modules, and the other modules of their crate that they may import. The longest matching name applies. The others may import all.
const RULES: &[(&str, &[&str])] = &[
    // The crate `core`.
    ("base", &[]),
    ("entry", &["base"]),
    ("metrics", &["base"]),
    ("net", &["base"]),
    ("http", &["base", "net"]),
    ("protocol", &["base", "entry", "raft"]),
    // The crate `node`.
    ("settings", &[]),
    ("raft", &[]),
    ("stream", &[]),
    ("log", &["raft"]),
    ("archive", &["stream", "log", "protocol"]),
    ("tables", &["stream", "protocol::client", "protocol::erased"]),
    ("agent", &["settings", "raft", "stream", "log", "protocol", "archive", "tables"]),
    ("runtime", &["settings", "raft", "stream", "log", "protocol", "archive", "agent"]),
    ("config", &["settings", "stream"]),
    (
        "lifecycle",
        &["settings", "raft", "stream", "log", "protocol", "archive", "agent", "runtime", "config"],
    ),
    (
        "backup",
        &["settings", "raft", "stream", "log", "protocol", "archive", "config", "lifecycle", "client"],
    ),
    ("service", &["protocol::client", "protocol::child", "agent", "lifecycle", "client"]),
    (
        "service::test",
        &["stream", "log", "protocol", "archive", "tables", "agent", "backup", "service", "client"],
    ),
    ("host", &["settings", "config", "lifecycle", "service", "client"]),
    ("s3", &["log", "backup"]),
    // The crate `gateway`.
    ("kafka::wire", &[]),
    ("kafka::gateway", &["budget", "kafka::wire", "client", "ops"]),
    ("web", &["budget", "client", "ops", "protocol"]),
];

/// The other crates may import these modules of `core` anywhere.
const SHARED: &[&str] = &["base", "entry", "metrics", "net", "http"];

fn is_within(path: &str, module: &str) -> bool {
    path == module || path.strip_prefix(module).is_some_and(|rest| rest.starts_with("::"))
}

/// `src/node/raft/log.rs` → `node::raft::log`.
fn module_of(path: &str) -> String {
    let (_, path) = path.split_once("src/").expect("a file of a crate");
    path.trim_end_matches(".rs").trim_end_matches("/mod").trim_end_matches("/lib").replace('/', "::")
}

/// The forbidden imports of a file, as `file: import`.
fn violations(source: &Source) -> Vec<String> {
    let module = module_of(&source.path);
    let Some((name @ ("core" | "node" | "gateway"), module)) = module.split_once("::") else {
        return Vec::new();
    };
    let rules = RULES.iter().filter(|(name, _)| is_within(module, name));
    let Some((own, allowed)) = rules.max_by_key(|(name, _)| name.len()) else { return Vec::new() };
    let shared = if name == "core" { &[] } else { SHARED };
    let code = strip_comments(&source.text);
    // The rules name the modules of `core` like those of the own crate, and the other crates like modules.
    let paths = find_paths(&code).into_iter().filter_map(|path| match path[0] {
        "crate" | "tercet_core" => Some(path[1..].join("::")),
        root => root.strip_prefix("tercet_").map(|name| format!("{name}::{}", path[1..].join("::"))),
    });
    let is_allowed =
        |path: &str| [&[*own, "seeded"], *allowed, shared].concat().iter().any(|it| is_within(path, it));
    paths.filter(|path| !is_allowed(path)).map(|path| format!("{}: {path}", source.path)).collect()
}

fn strip_comments(code: &str) -> String {
    code.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect()
}

/// All paths in a text that begin with `crate`, `super`, `self` or one of our crates. `a::{b, c}` becomes two.
fn find_paths(text: &str) -> Vec<Vec<&str>> {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    let mut paths = Vec::new();
    let mut open = Vec::<Vec<&str>>::new();
    let mut path = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = rest.find(|c| !is_name(c)).unwrap_or(rest.len());
        let (word, after) = rest.split_at(length.max(first.len_utf8()));
        rest = after.strip_prefix("::").unwrap_or(after);
        match word {
            "{" if !path.is_empty() => open.push(std::mem::take(&mut path)),
            "}" => drop(open.pop()),
            _ if length == 0 => path.clear(),
            _ => {
                if path.is_empty() {
                    path = open.last().cloned().unwrap_or_default();
                }
                path.push(word);
                if !after.starts_with("::") {
                    paths.push(std::mem::take(&mut path));
                }
            }
        }
    }
    paths.retain(|path| {
        path.len() > 1 && (["crate", "super", "self"].contains(&path[0]) || path[0].starts_with("tercet_"))
    });
    paths
}

/// The other files that each file imports, as modules. Tests don't count, and neither does a file's own parent module.
fn find_imports(sources: &[Source]) -> BTreeMap<String, BTreeSet<String>> {
    let sources = sources.iter().filter(|source| !source.path.contains("/tests"));
    let modules: BTreeSet<String> = sources.clone().map(|source| module_of(&source.path)).collect();
    let imports_of = |source: &Source| {
        let module = module_of(&source.path);
        let code = source.text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code = strip_comments(code);
        // Each folder of `src/` is a crate.
        let root_length = usize::from(source.path.starts_with("src/"));
        let resolve = |path: Vec<&str>| {
            let mut names: Vec<&str> = module.split("::").collect();
            for name in path {
                match name {
                    "crate" => names.truncate(root_length),
                    "super" => drop(names.pop()),
                    "self" => {}
                    name => names.push(name),
                }
            }
            (1..=names.len()).rev().map(|end| names[..end].join("::")).find(|name| modules.contains(name))
        };
        let imports = find_paths(&code).into_iter().filter_map(resolve);
        let imports = imports.filter(|other| !is_within(&module, other)).collect();
        (module, imports)
    };
    sources.map(imports_of).collect()
}

/// For each file in a circle, the shortest one.
fn find_circles(sources: &[Source]) -> Vec<String> {
    let imports = find_imports(sources);
    let find = |start: &String| {
        let mut ways = VecDeque::from([vec![start.as_str()]]);
        let mut seen = BTreeSet::new();
        while let Some(way) = ways.pop_front() {
            for next in &imports[*way.last()?] {
                if next == start {
                    return Some(format!("{} -> {start}", way.join(" -> ")));
                }
                if seen.insert(next) {
                    ways.push_back([&way[..], &[next.as_str()]].concat());
                }
            }
        }
        None
    };
    imports.keys().filter_map(find).collect()
}

/// The largest command has a folder beside `commands`.
fn command_of(module: &str) -> Option<&str> {
    let mut names = module.strip_prefix("cli::")?.split("::");
    match names.next()? {
        "commands" => names.next(),
        name @ "bench" => Some(name),
        _ => None,
    }
}

/// Imports of a command by other code than its own, and than the file that runs all commands.
fn find_command_imports(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for (module, imports) in find_imports(sources) {
        let is_foreign = |other: &&String| {
            let is_command = *other == "cli::commands" || command_of(other).is_some();
            let runs_all = ["cli", "cli::commands"].contains(&module.as_str());
            is_command && !runs_all && command_of(other) != command_of(&module)
        };
        found.extend(imports.iter().filter(is_foreign).map(|other| format!("{module} -> {other}")));
    }
    found
}

#[test]
fn files_import_each_other_in_no_circle() {
    let clients = ["tools/clients/c/src", "tools/clients/common/src", "tools/clients/python/src"];
    for sources in ["src", "tools/lab/src"].into_iter().chain(clients) {
        assert_eq!(find_circles(&rust_files(&[sources])), [""; 0], "in {sources}");
    }
}

#[test]
fn commands_are_not_imported() {
    assert_eq!(find_command_imports(&rust_files(&["src"])), [""; 0]);
}

#[test]
fn circles_and_imported_commands_are_found() {
    let sources = [
        ("src/a/mod.rs", "use self::x::X;"),
        ("src/a/x.rs", "use super::{A, y::{Y, Z}};"),
        ("src/a/y.rs", "fn f() { crate::x::g() }"),
        ("src/cli/events.rs", "use super::commands::top::draw;\n// crate::cli::commands::web::Web"),
        ("src/cli/commands/mod.rs", "use self::top::draw;"),
        ("src/cli/commands/top.rs", ""),
        ("src/cli/bench/mod.rs", "use super::commands::top;"),
        ("src/cli/bench/read.rs", "use super::query;\nuse crate::events;"),
        ("src/cli/bench/query.rs", ""),
    ];
    let sources = sources.map(|(path, text)| Source { path: path.to_owned(), text: text.to_owned() });
    assert_eq!(find_circles(&sources), ["a::x -> a::y -> a::x", "a::y -> a::x -> a::y"]);
    let through_parent = [
        ("src/n/b.rs", "use crate::c::C;"),
        ("src/n/c/mod.rs", "use self::d::C;"),
        ("src/n/c/d.rs", "use crate::b::B;"),
    ];
    let through_parent =
        through_parent.map(|(path, text)| Source { path: path.to_owned(), text: text.to_owned() });
    assert_eq!(find_circles(&through_parent)[0], "n::b -> n::c -> n::c::d -> n::b");
    let imported = ["cli::bench -> cli::commands::top", "cli::events -> cli::commands::top"];
    assert_eq!(find_command_imports(&sources), imported);
}

#[test]
fn modules_import_only_lower_layers() {
    let found: Vec<String> = rust_files(&["src"]).iter().flat_map(violations).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn parts_never_import_the_batcher() {
    let is_part = |source: &&Source| {
        source.path.split_once("agent/batcher/").is_some_and(|(_, rest)| rest.contains('/'))
    };
    let sources = rust_files(&["src/node/agent/batcher"]);
    assert!(sources.iter().filter(is_part).count() > 40);
    for source in sources.iter().filter(is_part) {
        let code = strip_comments(&source.text);
        assert!(!code.split(|c: char| !c.is_alphanumeric()).any(|word| word == "Batcher"), "{}", source.path);
    }
}

#[test]
fn forbidden_imports_are_found() {
    let check = |path: &str, text: &str| violations(&Source { path: path.to_owned(), text: text.to_owned() });
    let raft = "src/node/raft/a.rs";
    assert_eq!(check(raft, "use tercet_core::base::ids::Term;\nuse crate::raft::X;"), [""; 0]);
    assert_eq!(check(raft, "use crate::{raft, log::X};"), ["src/node/raft/a.rs: log::X"]);
    assert_eq!(check(raft, "use tercet_client::Cluster;"), ["src/node/raft/a.rs: client::Cluster"]);
    assert_eq!(check(raft, "use tercet_core::protocol::X;"), ["src/node/raft/a.rs: protocol::X"]);
    assert_eq!(check("src/node/service/mod.rs", "use crate::log::X;").len(), 1);
    assert_eq!(check("src/core/base/a.rs", "use crate::entry::X;").len(), 1);
}

/// The constants such as `IDS_SINCE` whose version each running cluster has.
fn list_old_versions(sources: &[Source]) -> Vec<&str> {
    let lines = sources.iter().flat_map(|source| source.text.lines());
    let constants = lines.filter_map(|line| line.split_once("const ")?.1.split_once(": u32 = "));
    let is_old = |value: &str| {
        value.trim_end_matches(';').parse().is_ok_and(|version: u32| version <= CLUSTER_VERSION_MIN)
    };
    constants
        .filter(|(name, value)| name.ends_with("_SINCE") && is_old(value))
        .map(|(name, _)| name)
        .collect()
}

fn names_old_version(line: &str, old_versions: &[&str]) -> bool {
    let after = line.split_once("cluster_version ").map_or("", |(_, after)| after);
    let number = after.trim_start_matches(['<', '>', '=', ' ']);
    let is_comparison = after.starts_with(['<', '>']) || after.starts_with("==");
    (is_comparison && number.starts_with(char::is_numeric))
        || old_versions.iter().any(|name| line.contains(name))
}

/// A leader raises old data with its first entry. So any other check of an old version serves nobody.
#[test]
fn only_decoders_name_old_cluster_versions() {
    let sources = rust_files(&["src"]);
    let old_versions = list_old_versions(&sources);
    assert!(names_old_version("if version >= IDS_SINCE {", &old_versions));
    assert!(names_old_version("if newest.cluster_version < 2 {", &old_versions));
    let is_decoder = |source: &&Source| {
        ["core::entry", "node::stream", "node::lifecycle", "node::backup", "node::service::test::replay"]
            .iter()
            .any(|module| is_within(&module_of(&source.path), module))
    };
    for source in sources.iter().filter(|source| !is_decoder(source)) {
        let found = source.text.lines().find(|line| names_old_version(line, &old_versions));
        assert_eq!(found, None, "{}", source.path);
    }
}
