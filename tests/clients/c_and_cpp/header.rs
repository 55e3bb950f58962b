//! `tercet.h` describes the Rust functions, and so does the header of the previous release: a program that was built with it runs with
//! this library. The test writes the Rust functions as C prototypes, and the compiler finds each difference.
//!
//! `tools/clients/c/releases/` has the header of the previous release. Replace it at a release, and never edit it.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::mem::offset_of;
use std::process::{Command, Stdio};

use crate::files::{root, rust_files};

#[allow(dead_code, reason = "only the layout counts here")]
#[path = "../../../tools/clients/c/src/types.rs"]
mod types;

use types::{
    Ack, Attribute, Bytes, Committed, Condition, Due, Options, Reply, Row, StoredEvent, TableStatus, Timer,
    Write as TransactionWrite,
};

const HEADER: &str = include_str!("../../../tools/clients/c/include/tercet.h");
const PREVIOUS_HEADER: &str = include_str!("../../../tools/clients/c/releases/0.6.0.h");
/// The functions of the previous release that this library lacks. That release's manual shows none of them, and the changelog names each.
const REMOVED_FUNCTIONS: &[&str] = &[];

/// A structure for C: its name, its size, and the name, offset and size of each field.
struct Layout {
    name: &'static str,
    size: usize,
    fields: Vec<(&'static str, usize, usize)>,
    /// Later versions can add fields, because only the library creates it.
    may_grow: bool,
}

fn size_of_field<T, F>(_: fn(&T) -> &F) -> usize {
    size_of::<F>()
}

macro_rules! layout {
    ($type:ident, $name:literal, $may_grow:literal, $($field:ident),+) => {{
        // Doesn't compile if a field is missing.
        let _ = |value: $type| { let $type { $($field: _),+ } = value; };
        Layout {
            name: $name,
            size: size_of::<$type>(),
            fields: vec![$((
                stringify!($field),
                offset_of!($type, $field),
                size_of_field(|value: &$type| &value.$field),
            )),+],
            may_grow: $may_grow,
        }
    }};
}

fn layouts() -> Vec<Layout> {
    vec![
        layout!(Bytes, "tercet_bytes", false, data, size),
        layout!(Attribute, "tercet_attribute", false, name, value),
        layout!(
            Options,
            "tercet_options",
            false,
            attributes,
            attribute_count,
            timestamp_unix_ns,
            priority,
            reserved
        ),
        layout!(Ack, "tercet_ack", false, sequence, offset, is_duplicate),
        layout!(
            StoredEvent,
            "tercet_stored_event",
            true,
            offset,
            sequence,
            timestamp_unix_ns,
            written_unix_ns,
            topic,
            producer,
            body,
            attributes,
            attribute_count,
            priority,
            key
        ),
        layout!(Reply, "tercet_reply", true, body, sequence, offset, is_duplicate),
        layout!(Row, "tercet_row", false, key, value, offset),
        layout!(TableStatus, "tercet_table_status", false, name, rows, bytes),
        layout!(Due, "tercet_due", false, kind, ns, name),
        layout!(Timer, "tercet_timer", false, topic, body, due, offset),
        layout!(Condition, "tercet_condition", false, table, key, offset, reserved),
        layout!(TransactionWrite, "tercet_write", false, kind, topic, key, body, options, due, reserved),
        layout!(Committed, "tercet_committed", false, offset, is_duplicate, reserved),
    ]
}

/// `StoredEvent` becomes `tercet_stored_event`.
fn c_name(rust: &str) -> String {
    rust.chars().fold("tercet".to_owned(), |mut name, c| {
        if c.is_ascii_uppercase() {
            name.push('_');
        }
        name.push(c.to_ascii_lowercase());
        name
    })
}

fn c_type(rust: &str) -> String {
    let inner = |prefix: &str| rust.strip_prefix(prefix).map(|rest| rest.trim_end_matches('>'));
    let simple = match rust {
        "c_int" => "int",
        "c_char" => "char",
        "c_void" => "void",
        "u32" => "uint32_t",
        "u64" => "uint64_t",
        "i64" => "int64_t",
        "usize" => "size_t",
        "Text" => "const char *",
        "Check" => "check",
        _ => "",
    };
    if !simple.is_empty() {
        simple.to_owned()
    } else if let Some(handle) = inner("Option<Box<") {
        c_name(handle) + " *"
    } else if let Some(value) = rust.strip_prefix("Out<").and_then(|rest| rest.strip_suffix('>')) {
        c_type(value) + " *"
    } else if let Some(value) = rust.strip_prefix("*const ") {
        format!("{} const *", c_type(value))
    } else if let Some(value) = rust.strip_prefix("*mut ") {
        c_type(value) + " *"
    } else if let Some(borrowed) = inner("Option<&") {
        // The program can't change a structure of its own through a handle.
        let is_handle = !layouts().iter().any(|layout| layout.name == c_name(borrowed));
        format!("{}{} *", if is_handle { "" } else { "const " }, c_name(borrowed))
    } else if let Some(function) = inner("Option<").filter(|name| *name == "Check") {
        c_type(function)
    } else {
        c_name(rust)
    }
}

/// Name and prototype of each function that the library exports.
fn prototypes() -> Vec<(String, String)> {
    let sources = rust_files(&["tools/clients/c/src"]);
    let functions = sources.iter().flat_map(|source| source.text.split("extern \"C\" fn ").skip(1));
    functions
        .filter(|text| text.starts_with("tercet_"))
        .map(|text| {
            let (signature, _) = text.split_once(" {\n").expect("a body");
            let (name, rest) = signature.split_once('(').expect("arguments");
            let (arguments, result) = rest.rsplit_once(')').expect("the end of the arguments");
            let types = arguments.split(',').filter_map(|argument| argument.split_once(": "));
            let types: Vec<String> = types.map(|(_, rust)| c_type(rust)).collect();
            let types = if types.is_empty() { "void".to_owned() } else { types.join(", ") };
            let result = result.strip_prefix(" -> ").map_or("void".to_owned(), c_type);
            (name.to_owned(), format!("{result} {name}({types});\n"))
        })
        .collect()
}

/// The names of all functions in a header.
fn functions(header: &str) -> BTreeSet<&str> {
    let lines = header.lines().filter(|line| !line.starts_with([' ', '/', '#']));
    let names = lines.filter_map(|line| line.split('(').next()?.rsplit([' ', '*']).next());
    names
        .filter(|name| name.starts_with("tercet_") && *name != "tercet_text" && !name.ends_with(';'))
        .collect()
}

/// Compares a header with the library, which must lack exactly the `removed` functions. Returns what the compiler says if they differ.
fn compare(header: &str, removed: &[&str]) -> Result<(), String> {
    let prototypes = prototypes();
    let mut text = format!("{header}\ntypedef int (*check)(void *);\n");
    let known = functions(header);
    assert!(known.len() > 40, "{known:?}");
    let is_missing = |name: &&str| !prototypes.iter().any(|(found, _)| found == name);
    let missing: Vec<&str> = known.iter().copied().filter(is_missing).collect();
    if missing != removed {
        return Err(format!("the library lacks {missing:?}, but the removed functions are {removed:?}"));
    }
    // The previous release lacks later functions, and their types.
    let prototypes = prototypes.into_iter().filter(|(name, _)| known.contains(name.as_str()));
    text.extend(prototypes.map(|(_, prototype)| prototype));
    for layout in layouts() {
        let name = layout.name;
        let start = format!("typedef struct {name} {{");
        if header != HEADER && !header.contains(name) {
            continue;
        }
        let (_, fields) = header.split_once(&start).ok_or(format!("there is no {name}"))?;
        let fields = fields.split('}').next().unwrap_or_default();
        let compare = if layout.may_grow { "<=" } else { "==" };
        text += &format!("_Static_assert(sizeof({name}) {compare} {}, \"size of {name}\");\n", layout.size);
        for (field, offset, size) in layout.fields {
            if !layout.may_grow || fields.contains(&format!(" {field}")) {
                text +=
                    &format!("_Static_assert(offsetof({name}, {field}) == {offset}, \"{name}.{field}\");\n");
                text += &format!(
                    "_Static_assert(sizeof((({name} *)0)->{field}) == {size}, \"{name}.{field}\");\n"
                );
            }
        }
    }
    let kinds = fs::read_to_string(root().join("src/client/error/kind.rs")).expect("the kinds");
    for (name, number) in kinds.lines().filter_map(|line| line.trim().strip_suffix(',')?.split_once(" = ")) {
        let name = c_name(name).to_uppercase();
        if header.contains(&format!("  {name} = ")) {
            text += &format!("_Static_assert({name} == -{number}, \"{name}\");\n");
        } else if header == HEADER {
            return Err(format!("the header has no {name}"));
        }
    }
    compile(&text)
}

fn compile(text: &str) -> Result<(), String> {
    let mut compiler = Command::new("cc")
        .args(["-std=c11", "-Wall", "-Wextra", "-Wpedantic", "-Werror", "-fsyntax-only", "-x", "c", "-"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("a C compiler, which the client needs too");
    compiler.stdin.take().expect("a pipe").write_all(text.as_bytes()).expect("it reads all");
    let output = compiler.wait_with_output().expect("it ends");
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn header_describes_the_functions() {
    compare(HEADER, &[]).unwrap_or_else(|difference| panic!("{difference}"));
    let rust: BTreeSet<String> = prototypes().into_iter().map(|(name, _)| name).collect();
    assert!(functions(HEADER).into_iter().eq(rust.iter().map(String::as_str)), "{rust:?}");
}

#[test]
fn programs_of_previous_release_run() {
    compare(PREVIOUS_HEADER, REMOVED_FUNCTIONS).unwrap_or_else(|difference| panic!("{difference}"));
}

#[test]
fn each_difference_is_found() {
    for (from, to) in [
        ("int tercet_cluster_last_offset(", "int tercet_cluster_final_offset("),
        ("uint64_t unix_ns", "int64_t unix_ns"),
        ("uint64_t sequence;          ", "uint32_t sequence;"),
        ("uint64_t offset; /* 0", "uint64_t extra, offset; /* 0"),
        ("TERCET_REFUSED = -4", "TERCET_REFUSED = -5"),
    ] {
        assert!(HEADER.contains(from), "{from}");
        assert!(compare(&HEADER.replace(from, to), &[]).is_err(), "{to}");
    }
}
