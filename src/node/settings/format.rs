//! How settings are written, and which values are valid.
//!
//! Each row of the table of settings names a [`Format`]. The format converts a value from a file, a variable or a flag, and
//! writes it back as TOML.

use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use tercet_core::base::text::shown;
use tercet_core::base::units::{duration_text, parse_duration_ns, parse_size_bytes, size_text};

use super::Token;
use super::types::ServicePlace;

const NAME_BYTES_MAX: usize = 255;
const CORE_MAX: i64 = 1023;

/// A value as somebody wrote it.
#[derive(Clone, Debug)]
pub enum RawValue {
    /// A string in the file, or any value of a variable or flag.
    Text {
        text: String,
        /// In a file, numbers and booleans must have no quotes. Variables and flags are always text, so their text is converted.
        in_file: bool,
    },
    Integer(i64),
    Integers(Vec<i64>),
    Boolean(bool),
    /// A value of a type that no setting has. The text describes it in errors.
    Other(&'static str),
}

impl RawValue {
    pub fn text(&self) -> Result<&str, String> {
        match self {
            Self::Text { text, .. } => Ok(text),
            other => Err(other.is_not("text in quotes")),
        }
    }

    fn is_not(&self, expected: &str) -> String {
        let found = match self {
            Self::Text { text, .. } => format!("the text \"{}\"", shown(text)),
            Self::Integer(number) => format!("the number {number}"),
            Self::Integers(_) => "a list".to_owned(),
            Self::Boolean(_) => "true or false".to_owned(),
            Self::Other(what) => (*what).to_owned(),
        };
        format!("expected {expected}, found {found}")
    }
}

/// How a setting of type `T` is written, and which values are valid.
pub trait Format<T> {
    /// The error says what is wrong, and which values are valid.
    fn read(&self, value: &RawValue) -> Result<T, String>;

    /// Writes the value in TOML.
    fn write(&self, value: &T) -> String;
}

/// A string in TOML, on one line.
fn quoted(text: &str) -> String {
    let mut out = "\"".to_owned();
    for char in text.chars() {
        match char {
            '"' | '\\' => out.extend(['\\', char]),
            char if char.is_control() => out.push_str(&format!("\\u{:04X}", u32::from(char))),
            char => out.push(char),
        }
    }
    out + "\""
}

/// Checks that a number is in the range and fits into `T`. The error quotes the user's text, `written`, and formats the limits with `show`.
fn check_range<T: TryFrom<u64>>(
    number: impl TryInto<u64>,
    written: impl Display,
    range: &RangeInclusive<u64>,
    show: fn(u64) -> String,
) -> Result<T, String> {
    let valid = number.try_into().ok().filter(|number| range.contains(number));
    valid.and_then(|number| T::try_from(number).ok()).ok_or_else(|| {
        let low = show(*range.start());
        match *range.end() {
            u64::MAX => format!("{written} is out of range; choose {low} or more"),
            high => format!("{written} is out of range; choose from {low} to {}", show(high)),
        }
    })
}

/// A whole number in this range.
pub struct Integer(pub RangeInclusive<u64>);

impl<T: TryFrom<u64> + Display> Format<T> for Integer {
    fn read(&self, value: &RawValue) -> Result<T, String> {
        let number: i64 = match value {
            RawValue::Integer(number) => *number,
            RawValue::Text { text, in_file: false } => text
                .trim()
                .replace('_', "")
                .parse()
                .map_err(|_| format!("'{}' is not a whole number", shown(text)))?,
            other => return Err(other.is_not("a whole number without quotes")),
        };
        check_range(number, number, &self.0, |limit| limit.to_string())
    }

    fn write(&self, value: &T) -> String {
        value.to_string()
    }
}

/// A number of bytes in this range.
pub struct Size(pub RangeInclusive<u64>);

impl<T: TryFrom<u64> + TryInto<u64> + Copy> Format<T> for Size {
    fn read(&self, value: &RawValue) -> Result<T, String> {
        match value {
            RawValue::Text { text, .. } => {
                let bytes = parse_size_bytes(text).map_err(|error| error.to_string())?;
                check_range(bytes, text, &self.0, size_text)
            }
            RawValue::Integer(number) => check_range(*number, number, &self.0, size_text),
            other => Err(other.is_not("a size such as \"64MiB\"")),
        }
    }

    fn write(&self, value: &T) -> String {
        quoted(&size_text((*value).try_into().unwrap_or(u64::MAX)))
    }
}

/// A duration in this range, in nanoseconds.
pub struct Duration(pub RangeInclusive<u64>);

impl Format<u64> for Duration {
    fn read(&self, value: &RawValue) -> Result<u64, String> {
        let RawValue::Text { text, .. } = value else {
            return Err(value.is_not("a duration in quotes, such as \"250ms\""));
        };
        let value_ns = parse_duration_ns(text).map_err(|error| error.to_string())?;
        check_range(value_ns, text, &self.0, duration_text)
    }

    fn write(&self, value: &u64) -> String {
        quoted(&duration_text(*value))
    }
}

/// One of these values, by its name.
pub struct OneOf<T: 'static>(pub &'static [(&'static str, T)]);

impl<T: Copy + PartialEq> Format<T> for OneOf<T> {
    fn read(&self, value: &RawValue) -> Result<T, String> {
        let written = value.text()?;
        let found = self.0.iter().find(|(name, _)| *name == written);
        found.map(|(_, value)| *value).ok_or_else(|| {
            let names: Vec<&str> = self.0.iter().map(|(name, _)| *name).collect();
            format!("'{}' is not one of {}", shown(written), names.join(", "))
        })
    }

    fn write(&self, value: &T) -> String {
        self.0.iter().find(|(_, other)| other == value).map_or(String::new(), |(name, _)| quoted(name))
    }
}

pub struct TrueOrFalse;

impl Format<bool> for TrueOrFalse {
    fn read(&self, value: &RawValue) -> Result<bool, String> {
        match value {
            RawValue::Boolean(value) => Ok(*value),
            RawValue::Text { text, in_file: false } if text == "true" => Ok(true),
            RawValue::Text { text, in_file: false } if text == "false" => Ok(false),
            other => Err(other.is_not("true or false without quotes")),
        }
    }

    fn write(&self, value: &bool) -> String {
        value.to_string()
    }
}

/// A path. Invalid UTF-8 is replaced when it is written.
pub struct FilePath;

impl Format<PathBuf> for FilePath {
    fn read(&self, value: &RawValue) -> Result<PathBuf, String> {
        match value.text()? {
            "" => Err("is empty; set a path".to_owned()),
            path => Ok(path.into()),
        }
    }

    fn write(&self, value: &PathBuf) -> String {
        quoted(&value.to_string_lossy())
    }
}

/// A name with at least this many bytes.
pub struct Name(pub usize);

impl Format<String> for Name {
    fn read(&self, value: &RawValue) -> Result<String, String> {
        let name = value.text()?;
        let bytes_min = self.0;
        if !(bytes_min..=NAME_BYTES_MAX).contains(&name.len()) || name.chars().any(char::is_control) {
            return Err(format!("must be {bytes_min} to {NAME_BYTES_MAX} bytes without control characters"));
        }
        Ok(name.to_owned())
    }

    fn write(&self, value: &String) -> String {
        quoted(value)
    }
}

/// A name that errors don't show.
pub struct Secret;

impl Format<Token> for Secret {
    fn read(&self, value: &RawValue) -> Result<Token, String> {
        // The usual error would quote the value.
        value.text().map_err(|_| "expected text in quotes")?;
        Name(0).read(value).map(Token)
    }

    fn write(&self, value: &Token) -> String {
        quoted(&value.0)
    }
}

/// An address of this machine.
pub struct ListenAddress;

impl Format<SocketAddr> for ListenAddress {
    fn read(&self, value: &RawValue) -> Result<SocketAddr, String> {
        let written = value.text()?;
        let address: SocketAddr = written.parse().map_err(|_| {
            format!("'{}' is not an IP address with a port, such as 0.0.0.0:9001", shown(written))
        })?;
        check_port(address.port())?;
        Ok(address)
    }

    fn write(&self, value: &SocketAddr) -> String {
        quoted(&value.to_string())
    }
}

pub fn check_port(port: u16) -> Result<(), String> {
    if port == 0 {
        return Err("port 0 is not allowed; choose a port from 1 to 65535".to_owned());
    }
    Ok(())
}

/// One part of a list of cores, as the kernel writes it: `3` or `2-5`.
pub fn parse_core_range(text: &str) -> Option<RangeInclusive<usize>> {
    let number = |text: &str| text.trim().parse().ok().filter(|core| *core <= CORE_MAX as usize);
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(number(first)?..=number(last)?).filter(|range| !range.is_empty())
}

/// A list of processor cores.
pub struct Cores;

impl Format<Vec<usize>> for Cores {
    fn read(&self, value: &RawValue) -> Result<Vec<usize>, String> {
        let numbers = match value {
            RawValue::Integers(numbers) => numbers.clone(),
            RawValue::Text { text, .. } => {
                let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
                let ranges: Option<Vec<_>> = parts.map(parse_core_range).collect();
                let ranges = ranges.ok_or_else(|| {
                    format!(
                        "'{}' is not a list such as 2,3,4 or 2-4, of the cores 0 to {CORE_MAX}",
                        shown(text)
                    )
                })?;
                ranges.into_iter().flatten().map(|core| core as i64).collect()
            }
            other => return Err(other.is_not("a list of core numbers such as [2, 3, 4]")),
        };
        let mut cores = Vec::with_capacity(numbers.len());
        for number in numbers {
            if !(0..=CORE_MAX).contains(&number) {
                return Err(format!("{number} is not a core number (0 to {CORE_MAX})"));
            }
            let core = number as usize;
            if cores.contains(&core) {
                return Err(format!("core {core} is listed twice; use each core once"));
            }
            cores.push(core);
        }
        Ok(cores)
    }

    fn write(&self, value: &Vec<usize>) -> String {
        format!("{value:?}")
    }
}

/// A core's number, or `"node"`.
pub struct CoreOrNode;

impl Format<ServicePlace> for CoreOrNode {
    fn read(&self, value: &RawValue) -> Result<ServicePlace, String> {
        if value.text() == Ok("node") {
            return Ok(ServicePlace::Node);
        }
        let core = Integer(0..=CORE_MAX as u64).read(value);
        core.map(ServicePlace::Core)
            .map_err(|_| value.is_not(&format!("a core number (0 to {CORE_MAX}) or \"node\"")))
    }

    fn write(&self, value: &ServicePlace) -> String {
        match value {
            ServicePlace::Core(core) => core.to_string(),
            ServicePlace::Node => quoted("node"),
        }
    }
}

/// A setting that need not be set.
pub struct Optional<F>(pub F);

impl<T, F: Format<T>> Format<Option<T>> for Optional<F> {
    fn read(&self, value: &RawValue) -> Result<Option<T>, String> {
        self.0.read(value).map(Some)
    }

    fn write(&self, value: &Option<T>) -> String {
        value.as_ref().map_or(String::new(), |value| self.0.write(value))
    }
}
