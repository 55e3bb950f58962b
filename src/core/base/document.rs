//! The path of a page of the documentation, for messages that refer to it.

use std::fmt;
use std::path::Path;

/// The packages install `docs` here.
const INSTALLED: &str = "/usr/share/doc/tercet";

/// A page in `docs`. Displays its path: the one on this machine if it is installed, otherwise the one in the source code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Document<'a>(pub &'a str);

impl Document<'_> {
    fn path_below(self, installed: &Path) -> String {
        let page = format!("docs/{}", self.0);
        let path = installed.join(&page);
        if path.exists() { path.display().to_string() } else { page }
    }
}

impl fmt::Display for Document<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path_below(Path::new(INSTALLED)))
    }
}

#[cfg(test)]
mod tests {
    use super::Document;

    #[test]
    fn installed_pages_have_their_path() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("docs")).expect("writable");
        std::fs::write(dir.path().join("docs/a.md"), "").expect("writable");
        let installed = dir.path().join("docs/a.md").display().to_string();
        assert_eq!(Document("a.md").path_below(dir.path()), installed);
        assert_eq!(Document("b.md").path_below(dir.path()), "docs/b.md");
    }
}
