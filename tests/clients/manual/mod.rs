//! The commands, settings and Rust fragments of the manual. The whole programs of a page have their own modules.

/// `.ci/deep` runs this module, because it starts a cluster for each page.
mod deep {
    mod gateways;
    mod guides;
    mod playbooks;
    mod terminal;
}
mod fragments;
mod settings;
