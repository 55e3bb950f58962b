//! The recipe of `docs/POSTGRESQL.md`, with a real server. `.ci/deep` installs PostgreSQL, and runs this module.

mod deep {
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use rustix::process::Signal;
    use tempfile::TempDir;

    use crate::cluster::{Running, TestCluster, run, run_with, spawn_program, wait_for};
    use crate::files::code_block;
    use crate::python::program;

    const PAGE: &str = "docs/POSTGRESQL.md";
    const NOBODY: u32 = 65_534;

    /// It listens only on a socket in its directory.
    struct Database(TempDir);

    impl Database {
        fn create() -> Self {
            crate::needs::require(&["pg_ctl", "psql"]);
            let database = Self(tempfile::tempdir().expect("a temporary directory"));
            if rustix::process::geteuid().is_root() {
                std::os::unix::fs::chown(database.0.path(), Some(NOBODY), None).expect("a directory");
            }
            database.control(&["initdb", "-o", "--username=test --encoding=UTF8 --no-locale --no-sync"]);
            database.start();
            database.query(&code_block(PAGE, "schema.sql"));
            database
        }

        /// PostgreSQL refuses to run as root.
        fn to_control(&self, arguments: &[&str]) -> Command {
            let mut command = Command::new("pg_ctl");
            command.args(arguments).args(["--pgdata", "data", "--silent"]).current_dir(&self.0);
            if rustix::process::geteuid().is_root() {
                command.uid(NOBODY);
            }
            command
        }

        fn control(&self, arguments: &[&str]) {
            assert!(self.to_control(arguments).status().expect("it starts").success(), "{arguments:?}");
        }

        fn start(&self) {
            let options = format!("-c listen_addresses= -k {}", self.0.path().display());
            self.control(&["start", "--log", "log", "-o", &options]);
        }

        fn url(&self) -> String {
            format!("postgresql://test@/postgres?host={}", self.0.path().display())
        }

        fn query(&self, statement: &str) -> String {
            let mut psql = Command::new("psql");
            psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "--command", statement, &self.url()]);
            spawn_program(&mut psql).wait().expect_code(0).text().trim_end().to_owned()
        }

        fn sum_cents(&self) -> u64 {
            self.query("SELECT coalesce(sum(cents), 0) FROM totals").parse().expect("a number")
        }
    }

    impl Drop for Database {
        fn drop(&mut self) {
            let _ = self.to_control(&["stop", "--mode", "immediate"]).status();
        }
    }

    fn start_program(cluster: &TestCluster, database: &Database) -> Running {
        let mut python = program("-c".as_ref());
        python.arg(code_block(PAGE, "totals.py")).env("DATABASE_URL", database.url());
        spawn_program(python.env("TERCET_SERVERS", cluster.servers()))
    }

    /// Each payment has one cent.
    fn pay(cluster: &TestCluster, count: u64, first_line: &str) {
        let lines = (0..count).map(|number| format!("{{\"customer\":\"c{}\",\"cents\":1}}\n", number % 7));
        let input = first_line.to_owned() + &String::from_iter(lines);
        run_with(&["publish", "--topic", "payments", "--servers", &cluster.servers()], input.as_bytes())
            .expect_code(0);
    }

    /// Waits until the consumer has handled all events.
    fn expect_cents(cluster: &TestCluster, database: &Database, cents: u64) {
        wait_for("all payments", || {
            let status = run(&["consumer", "show", "totals", "--json", "--servers", &cluster.servers()]);
            (status.code == Some(0) && status.json()["has_waiting_events"] == false).then_some(())
        });
        assert_eq!(database.sum_cents(), cents);
    }

    #[test]
    fn each_payment_counts_once_through_crashes() {
        let mut cluster = TestCluster::start(3);
        let database = Database::create();
        let mut running = start_program(&cluster, &database);
        for round in 0..9 {
            let before = database.sum_cents();
            pay(&cluster, 5000, ["{\"customer\":\"c\",\"cents\":1.5}\n", "no JSON\n", ""][round % 3]);
            wait_for("some payments", || (database.sum_cents() > before).then_some(()));
            match round {
                2 | 6 => {
                    database.control(&["stop", "--mode", "immediate"]);
                    database.start();
                }
                4 => {
                    let leader = cluster.leader();
                    cluster.nodes[leader].kill();
                    cluster.nodes[leader].start();
                }
                _ => {
                    running.signal(Signal::KILL);
                    running = start_program(&cluster, &database);
                }
            }
        }
        expect_cents(&cluster, &database, 45_000);
        let letters = run(&[
            "subscribe",
            "--topic",
            "totals.dead-letter",
            "--until-end",
            "--servers",
            &cluster.servers(),
        ]);
        assert_eq!(letters.text().lines().count(), 6);

        // The cluster forgets what a crash after the database's commit would make it forget.
        running.signal(Signal::TERM);
        running.wait().expect_code(0);
        run(&["consumer", "reset", "totals", "--to", "1", "--force", "--servers", &cluster.servers()])
            .expect_code(0);
        let _running = start_program(&cluster, &database);
        pay(&cluster, 1, "");
        expect_cents(&cluster, &database, 45_001);
    }

    #[test]
    fn restored_log_counts_no_payment_twice() {
        let mut cluster = TestCluster::start(1);
        let database = Database::create();
        let running = start_program(&cluster, &database);
        pay(&cluster, 1000, "");
        expect_cents(&cluster, &database, 1000);
        let backup = cluster.path("backup").display().to_string();
        run(&["backup", "--servers", &cluster.servers(), "--output", &backup]).expect_code(0);
        pay(&cluster, 1000, "");
        expect_cents(&cluster, &database, 2000);
        running.signal(Signal::TERM);
        running.wait().expect_code(0);

        cluster.restore(&backup);
        // The publisher repeats its lost events.
        pay(&cluster, 1000, "");
        start_program(&cluster, &database).wait().expect_code(1).expect_note("that Tercet has lost");
        assert_eq!(database.sum_cents(), 2000);
    }

    #[test]
    fn restored_database_and_other_cluster_are_noticed() {
        let cluster = TestCluster::start(1);
        let database = Database::create();
        let running = start_program(&cluster, &database);
        // No index has room for this name.
        let name =
            String::from_iter((0..1000).map(|number| format!("{:x}", tercet::base::checksum::mix64(number))));
        pay(&cluster, 10, &format!("{{\"customer\":\"{name}\",\"cents\":1}}\n"));
        expect_cents(&cluster, &database, 10);
        database.query(
            "CREATE TABLE old_totals AS TABLE totals; CREATE TABLE old_offsets AS TABLE tercet_offsets",
        );
        pay(&cluster, 20, "");
        expect_cents(&cluster, &database, 30);
        database.query("TRUNCATE totals, tercet_offsets; INSERT INTO totals TABLE old_totals; INSERT INTO tercet_offsets TABLE old_offsets");
        pay(&cluster, 5, "");

        let stderr = running.wait().expect_code(1).stderr;
        let (_, command) = stderr.trim_end().split_once("run: tercet ").expect(&stderr);
        run(&[&Vec::from_iter(command.split(' '))[..], &["--servers", &cluster.servers()]].concat())
            .expect_code(0);
        let _running = start_program(&cluster, &database);
        expect_cents(&cluster, &database, 35);

        let other = TestCluster::start(1);
        let stderr = start_program(&other, &database).wait().expect_code(1).stderr;
        assert!(stderr.contains("of another cluster"), "{stderr}");
    }
}
