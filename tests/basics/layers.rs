//! Modules of `src/` import only the modules that `docs/CODE_STRUCTURE.md` allows, and never in a circle. The compiler can't
//! check this within one crate.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tercet::entry::CLUSTER_VERSION_MIN;

use crate::files::{Source, rust_files};

const LAYERS_0_TO_2: &[&str] =
    &["base", "entry", "raft", "stream", "metrics", "net", "log", "protocol", "archive", "tables"];

/// Modules and their allowed imports. The longest matching name applies.
const RULES: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("entry", &["base"]),
    ("raft", &["base"]),
    ("stream", &["base", "entry"]),
    ("metrics", &["base"]),
    ("net", &["base"]),
    ("http", &["base", "net"]),
    ("kafka::wire", &["base", "entry"]),
    ("kafka::gateway", &["base", "entry", "net", "metrics", "http", "client", "ops", "kafka::wire"]),
    ("log", &["base", "entry", "raft"]),
    ("protocol::frame", &["base"]),
    ("protocol::archive", &["base", "entry", "protocol::frame"]),
    ("protocol::client", &["base", "entry", "protocol::frame", "protocol::archive"]),
    ("protocol::peer", &["base", "entry", "raft", "protocol::frame", "protocol::archive"]),
    ("protocol::previous", &["base", "entry", "protocol"]),
    ("archive", &["base", "entry", "stream", "log", "protocol"]),
    ("tables", &["base", "entry", "stream", "protocol::client"]),
    ("agent", LAYERS_0_TO_2),
    (
        "runtime",
        &["base", "entry", "raft", "stream", "metrics", "net", "log", "protocol", "archive", "agent"],
    ),
    ("config", &["base", "entry", "stream"]),
    ("client", &["base", "entry", "net", "protocol::frame", "protocol::archive", "protocol::client"]),
    (
        "node",
        &[
            "base", "entry", "raft", "stream", "metrics", "net", "http", "log", "protocol", "agent",
            "archive", "runtime", "config",
        ],
    ),
    (
        "backup",
        &["base", "entry", "raft", "stream", "log", "protocol", "archive", "config", "client", "node"],
    ),
    ("ops", &["base", "entry", "stream", "metrics", "archive", "client"]),
    ("web", &["base", "entry", "metrics", "http", "client", "ops"]),
    ("host", &["base", "entry", "metrics", "config", "node"]),
    ("s3", &["base", "log", "backup"]),
    ("service", &["base", "entry", "protocol::client", "agent", "client", "node"]),
    (
        "service::test",
        &[
            "base",
            "entry",
            "stream",
            "log",
            "protocol::client",
            "archive",
            "tables",
            "agent",
            "client",
            "backup",
            "service",
        ],
    ),
    (
        "cli",
        &[
            "base", "entry", "metrics", "http", "kafka", "log", "archive", "client", "config", "node",
            "backup", "ops", "web", "s3", "host",
        ],
    ),
];

fn is_within(path: &str, module: &str) -> bool {
    path == module || path.strip_prefix(module).is_some_and(|rest| rest.starts_with("::"))
}

/// `src/raft/log.rs` → `raft::log`.
fn module_of(path: &str) -> String {
    let (_, path) = path.split_once("src/").expect("a file of a crate");
    path.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::")
}

/// The forbidden imports of a file, as `file:line: import`.
fn violations(source: &Source) -> Vec<String> {
    let module = module_of(&source.path);
    let rules = RULES.iter().filter(|(name, _)| is_within(&module, name));
    let Some((own, allowed)) = rules.max_by_key(|(name, _)| name.len()) else { return Vec::new() };
    let is_above_the_library = ["cli", "ops", "web", "host"].contains(own);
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
            if is_above_the_library && is_public_item {
                continue;
            }
            if !is_within(path, own) && !allowed.iter().any(|module| is_within(path, module)) {
                found.push(format!("{}:{}: crate::{path}", source.path, number + 1));
            }
        }
    }
    if is_above_the_library {
        // It may list public items in braces, but no other modules.
        let lists = source.text.split("use crate::{").skip(1).filter_map(|rest| rest.split(';').next());
        for list in lists.map(|list| format!("crate::{{{list}")) {
            let is_forbidden = |path: &&Vec<&str>| {
                path[1].starts_with(char::is_lowercase)
                    && ![*own, "arm", "wait"].contains(&path[1])
                    && !allowed.contains(&path[1])
            };
            let paths = find_paths(&list);
            found.extend(
                paths.iter().filter(is_forbidden).map(|path| format!("{}: {}", source.path, path.join("::"))),
            );
        }
    }
    found
}

/// All paths in a text that begin with `crate`, `super` or `self`. `a::{b, c}` becomes two.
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
    paths.retain(|path| path.len() > 1 && ["crate", "super", "self"].contains(&path[0]));
    paths
}

/// The other files that each file imports, as modules. Tests don't count, and neither does a file's own parent module.
fn find_imports(sources: &[Source]) -> BTreeMap<String, BTreeSet<String>> {
    let sources = sources.iter().filter(|source| !source.path.contains("/tests"));
    let modules: BTreeSet<String> = sources.clone().map(|source| module_of(&source.path)).collect();
    let imports_of = |source: &Source| {
        let module = module_of(&source.path);
        let code = source.text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code: String =
            code.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect();
        let resolve = |path: Vec<&str>| {
            let mut names: Vec<&str> = module.split("::").collect();
            for name in path {
                match name {
                    "crate" => names.clear(),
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
        ("src/a/y.rs", "fn f() { crate::a::x::g() }"),
        ("src/cli/events.rs", "use super::commands::top::draw;\n// crate::cli::commands::web::Web"),
        ("src/cli/commands/mod.rs", "use self::top::draw;"),
        ("src/cli/commands/top.rs", ""),
        ("src/cli/bench/mod.rs", "use super::commands::top;"),
        ("src/cli/bench/read.rs", "use super::query;\nuse crate::cli::events;"),
        ("src/cli/bench/query.rs", ""),
    ];
    let sources = sources.map(|(path, text)| Source { path: path.to_owned(), text: text.to_owned() });
    assert_eq!(find_circles(&sources), ["a::x -> a::y -> a::x", "a::y -> a::x -> a::y"]);
    let through_parent = [
        ("src/b.rs", "use crate::c::C;"),
        ("src/c/mod.rs", "use self::d::C;"),
        ("src/c/d.rs", "use crate::b::B;"),
    ];
    let through_parent =
        through_parent.map(|(path, text)| Source { path: path.to_owned(), text: text.to_owned() });
    assert_eq!(find_circles(&through_parent)[0], "b -> c -> c::d -> b");
    let imported = ["cli::bench -> cli::commands::top", "cli::events -> cli::commands::top"];
    assert_eq!(find_command_imports(&sources), imported);
}

#[test]
fn modules_import_only_lower_layers() {
    let found: Vec<String> = rust_files(&["src"]).iter().flat_map(violations).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn forbidden_imports_are_found() {
    let check = |path: &str, text: &str| violations(&Source { path: path.to_owned(), text: text.to_owned() });
    assert_eq!(check("src/raft/a.rs", "use crate::base::ids::Term;\nuse crate::raft::X;"), [""; 0]);
    assert_eq!(check("src/raft/a.rs", "\nuse crate::log::X;"), ["src/raft/a.rs:2: crate::log::X"]);
    assert_eq!(check("src/raft/a.rs", "use crate::{base, log};").len(), 1);
    assert_eq!(check("src/service.rs", "use crate::log::X;").len(), 1);
    assert_eq!(
        check("src/cli/a.rs", "use crate::{\n    Error, agent::X,\n};"),
        ["src/cli/a.rs: crate::agent::X"]
    );
    assert_eq!(check("src/protocol/client/a.rs", "use crate::protocol::peer::X;").len(), 1);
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
        ["entry", "stream", "node", "backup"].iter().any(|module| is_within(&module_of(&source.path), module))
    };
    for source in sources.iter().filter(|source| !is_decoder(source)) {
        let found = source.text.lines().find(|line| names_old_version(line, &old_versions));
        assert_eq!(found, None, "{}", source.path);
    }
}
