//! The macro behind the table of settings.
//!
//! From one row of the table, it generates the field, its default, and a [`Row`] that reads and writes the field by its key. So
//! the reader and the writer of settings need no lists of their own.

use super::{RawValue, SECTIONS, Settings, TOP_ROWS};

/// A setting.
pub struct Row {
    /// For example `log.durability`.
    pub key: &'static str,
    /// Empty if files always contain this setting.
    pub example: &'static str,
    pub help: &'static str,
    /// Sets the field, or returns what is wrong with the value.
    pub read: fn(&mut Settings, &RawValue) -> Result<(), String>,
    /// The value in TOML.
    pub write: fn(&Settings) -> String,
}

impl Row {
    /// The key without the section.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.key.rsplit('.').next().unwrap_or(self.key)
    }
}

/// A table of the settings file.
pub struct Section {
    pub name: &'static str,
    pub help: &'static str,
    pub rows: &'static [Row],
}

/// All settings except `nodes`.
pub fn rows() -> impl Iterator<Item = &'static Row> {
    TOP_ROWS.iter().chain(SECTIONS.iter().flat_map(|section| section.rows))
}

/// The [`Row`] of the field `settings.$field`.
macro_rules! row {
    ($key:expr, $($field:ident).+, $format:expr, [$($example:literal)?], $help:literal) => {
        Row {
            key: $key,
            example: concat!($(stringify!($example))?),
            help: $help,
            read: |settings, value| {
                settings.$($field).+ = $format.read(value)?;
                Ok(())
            },
            write: |settings| $format.write(&settings.$($field).+),
        }
    };
}

/// Defines the struct [`Settings`], a struct for each section, and the rows of both.
macro_rules! settings {
    (
        $(#[$about:meta])*
        Settings {
            $($key:literal $field:ident: $type:ty = $default:expr, $format:expr,
                $(example $example:literal,)? $help:literal;)+
        }
        $(
            $(#[$derive:meta])?
            [$section:ident] $Section:ident, $about_section:literal {
                $($inner_key:literal $inner_field:ident: $inner_type:ty = $inner_default:expr, $inner_format:expr,
                    $(example $inner_example:literal,)? $inner_help:literal;)+
            }
        )+
    ) => {
        $(#[$about])*
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub struct Settings {
            $(#[doc(hidden)] pub $field: $type,)+
            /// All 1 to 7 nodes including this one, sorted by id.
            #[doc(hidden)]
            pub nodes: Vec<NodeAddresses>,
            /// At most one.
            #[doc(hidden)]
            pub services: Vec<ServiceCommand>,
            $(#[doc(hidden)] pub $section: $Section,)+
        }

        impl Settings {
            /// The defaults, without nodes.
            pub(crate) fn defaults() -> Self {
                Self { $($field: $default,)+ nodes: Vec::new(), services: Vec::new(), $($section: $Section::default(),)+ }
            }
        }

        $(
            $(#[$derive])?
            #[derive(Clone, PartialEq, Eq, Debug)]
            pub struct $Section {
                $(pub $inner_field: $inner_type,)+
            }

            impl Default for $Section {
                fn default() -> Self {
                    Self { $($inner_field: $inner_default,)+ }
                }
            }
        )+

        /// The settings that are in no section.
        pub const TOP_ROWS: &[Row] = &[$(row!($key, $field, $format, [$($example)?], $help),)+];

        /// The sections with their settings.
        pub const SECTIONS: &[Section] = &[$(Section {
            name: stringify!($section),
            help: $about_section,
            rows: &[$(row!(
                concat!(stringify!($section), ".", $inner_key),
                $section.$inner_field, $inner_format, [$($inner_example)?], $inner_help
            ),)+],
        },)+];
    };
}

pub(super) use {row, settings};
