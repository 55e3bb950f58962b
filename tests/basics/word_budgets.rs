//! The manual stays short: each page for users has a budget of words, with its code. To add a paragraph, cut another.

use std::fs;

use crate::files::{files, root};

const TOTAL_MAX: usize = 50_000;
/// Each playbook that `BUDGETS` doesn't name.
const PLAYBOOK_MAX: usize = 650;
const NEWEST_RELEASE_MAX: usize = 700;

const BUDGETS: &[(&str, usize)] = &[
    ("README.md", 900),
    ("SECURITY.md", 600),
    ("docs/README.md", 550),
    ("docs/BUILD_AN_APPLICATION.md", 2700),
    ("docs/CHANGELOG.md", 1300),
    ("docs/CONCEPTS.md", 1900),
    ("docs/C_AND_CPP.md", 1800),
    ("docs/DEPLOYMENT_GUIDE.md", 1300),
    ("docs/DESIGN.md", 1900),
    ("docs/HTTP.md", 2600),
    ("docs/KAFKA.md", 2100),
    ("docs/KEYS.md", 450),
    ("docs/LIMITS.md", 900),
    ("docs/LOW_LATENCY.md", 1300),
    ("docs/ORDER_BOOK.md", 500),
    ("docs/PERFORMANCE_RESULTS.md", 1400),
    ("docs/POSTGRESQL.md", 500),
    ("docs/PYTHON.md", 1800),
    ("docs/RECIPES.md", 1400),
    ("docs/RETENTION.md", 1900),
    ("docs/SERVICES.md", 1800),
    ("docs/SERVICE_TESTS.md", 550),
    ("docs/TABLES.md", 1600),
    ("docs/TIME.md", 1700),
    ("docs/TOKIO.md", 550),
    ("docs/TRANSACTIONS.md", 1100),
    ("docs/TUTORIAL.md", 1700),
    ("docs/playbooks/back-up-and-restore.md", 1500),
    ("docs/playbooks/certificates.md", 1000),
    ("docs/playbooks/second-site.md", 1300),
];

/// The generated reference, and the pages for contributors.
const NOT_FOR_USERS: &[&str] = &[
    "docs/CODE_STRUCTURE.md",
    "docs/PERFORMANCE_TARGETS.md",
    "docs/PITFALLS.md",
    "docs/REFERENCE.md",
    "docs/TESTING_STRATEGY.md",
    "docs/decisions/",
    "docs/internals/",
];

fn read(page: &str) -> String {
    fs::read_to_string(root().join(page)).expect("a page")
}

fn count_words(text: &str) -> usize {
    text.split_whitespace().count()
}

#[test]
fn pages_keep_their_budgets() {
    let pages = files(&root().join("docs"), "md").into_iter().map(|page| page.path);
    let pages = pages.filter(|page| !NOT_FOR_USERS.iter().any(|other| page.starts_with(other)));
    let mut total = 0;
    for page in pages.chain(["README.md", "SECURITY.md"].map(str::to_owned)) {
        let named = BUDGETS.iter().find(|(name, _)| *name == page).map(|(_, budget)| *budget);
        let budget = named.or(page.starts_with("docs/playbooks/").then_some(PLAYBOOK_MAX));
        let budget = budget.unwrap_or_else(|| panic!("{page} needs a budget"));
        let words = count_words(&read(&page));
        assert!(words <= budget, "{page} has {words} words; its budget is {budget}");
        total += words;
    }
    assert!(total <= TOTAL_MAX, "the pages have {total} words together");
}

#[test]
fn newest_release_and_code_structure_are_short() {
    let changelog = read("docs/CHANGELOG.md");
    let words = count_words(changelog.split("\n## ").nth(1).expect("a release"));
    assert!(words <= NEWEST_RELEASE_MAX, "the newest release has {words} words");
    let words = count_words(&read("docs/CODE_STRUCTURE.md"));
    assert!(words <= 3_000, "CODE_STRUCTURE has {words} words");
}
