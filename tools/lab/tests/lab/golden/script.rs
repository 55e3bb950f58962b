//! The format of a scenario file:
//!
//! ```text
//! Explanations have no indent.
//!
//! > a command
//!     its recorded output, indented by four spaces
//! ```

pub struct Step {
    pub line: usize,
    pub command: String,
    pub recorded: Vec<String>,
}

pub enum Part {
    Prose(String),
    Step(Step),
}

const INDENT: &str = "    ";

/// # Errors
/// If output does not follow a command.
pub fn parse(text: &str) -> Result<Vec<Part>, String> {
    let mut parts: Vec<Part> = Vec::new();
    for (at, line) in text.lines().enumerate() {
        if let Some(command) = line.strip_prefix("> ") {
            let command = command.trim().to_owned();
            parts.push(Part::Step(Step { line: at + 1, command, recorded: Vec::new() }));
        } else if let Some(output) = line.strip_prefix(INDENT) {
            match parts.last_mut() {
                Some(Part::Step(step)) => step.recorded.push(output.to_owned()),
                _ => return Err(format!("line {}: output without a command", at + 1)),
            }
        } else {
            parts.push(Part::Prose(line.to_owned()));
        }
    }
    Ok(parts)
}

/// Returns the text of the file with new `outputs`, one for each command.
pub fn write(parts: &[Part], outputs: &[Vec<String>]) -> String {
    let mut text = String::new();
    let mut outputs = outputs.iter();
    let mut line = |indent: &str, line: &str| {
        text.push_str(indent);
        text.push_str(line);
        text.push('\n');
    };
    for part in parts {
        match part {
            Part::Prose(prose) => line("", prose),
            Part::Step(step) => {
                line("> ", &step.command);
                outputs.next().into_iter().flatten().for_each(|output| line(INDENT, output));
            }
        }
    }
    text
}

/// Returns a line diff with some context, or `None` if the texts are equal.
pub fn difference(old: &str, new: &str) -> Option<String> {
    const AROUND: usize = 3;
    if old == new {
        return None;
    }
    let a: Vec<&str> = old.lines().collect();
    let b: Vec<&str> = new.lines().collect();
    // `common[x][y]` is the length of the longest common subsequence of `a[x..]` and `b[y..]`.
    let mut common = vec![vec![0usize; b.len() + 1]; a.len() + 1];
    for x in (0..a.len()).rev() {
        for y in (0..b.len()).rev() {
            common[x][y] =
                if a[x] == b[y] { common[x + 1][y + 1] + 1 } else { common[x + 1][y].max(common[x][y + 1]) };
        }
    }
    let mut x = 0;
    let mut y = 0;
    let mut lines = Vec::new();
    while x < a.len() || y < b.len() {
        if x < a.len() && y < b.len() && a[x] == b[y] {
            lines.push((' ', x + 1, a[x]));
            x += 1;
            y += 1;
        } else if x < a.len() && (y == b.len() || common[x + 1][y] >= common[x][y + 1]) {
            lines.push(('-', x + 1, a[x]));
            x += 1;
        } else {
            lines.push(('+', x + 1, b[y]));
            y += 1;
        }
    }
    let changed: Vec<usize> = (0..lines.len()).filter(|&at| lines[at].0 != ' ').collect();
    let near = |at: usize| changed.iter().any(|&other| at.abs_diff(other) <= AROUND);
    let shown = (0..lines.len()).filter(|&at| near(at));
    let one = |at: usize| format!("{:4} {} {}", lines[at].1, lines[at].0, lines[at].2);
    let text = shown.map(one).collect::<Vec<_>>().join("\n");
    Some(if text.is_empty() { "only the ends of lines differ".to_owned() } else { text })
}
