//! A headless Chromium, driven through the HTTP interface of chromedriver (the WebDriver protocol).

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::{LIMIT, unused_address, wait_for};
use crate::needs::require;

pub struct Browser {
    driver: Child,
    agent: ureq::Agent,
    session: String,
    profile: TempDir,
}

impl Browser {
    pub fn start() -> Self {
        require(&["chromedriver"]);
        let address = unused_address();
        let port = address.rsplit(':').next().expect("a port");
        let mut command = Command::new("chromedriver");
        command
            .arg(format!("--port={port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let driver = command.spawn().expect("chromedriver starts");
        let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(LIMIT));
        let agent: ureq::Agent = config.http_status_as_error(false).build().into();
        let driver_url = format!("http://{address}");
        wait_for("chromedriver", || agent.get(format!("{driver_url}/status")).call().ok());
        let profile = tempfile::tempdir().expect("a temporary directory");
        let mut browser = Self { driver, agent, session: driver_url, profile };
        let session = browser.post("/session", &browser.capabilities());
        let id = session["sessionId"].as_str().expect("a session");
        browser.session = format!("{}/session/{id}", browser.session);
        browser
    }

    fn capabilities(&self) -> Value {
        let profile = format!("--user-data-dir={}", self.profile.path().display());
        let mut arguments = vec![
            "--headless",
            "--window-size=1280,900",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            &profile,
        ];
        // Chromium refuses to start as root with its sandbox.
        if rustix::process::geteuid().is_root() {
            arguments.push("--no-sandbox");
        }
        json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": arguments },
            "goog:loggingPrefs": { "browser": "ALL", "performance": "ALL" },
        }}})
    }

    #[track_caller]
    fn post(&self, path: &str, body: &Value) -> Value {
        let answer = self.agent.post(format!("{}{path}", self.session)).send(&body.to_string());
        let text = answer.expect("an answer").body_mut().read_to_string().expect("text");
        let answer: Value = serde_json::from_str(&text).expect("JSON");
        assert!(answer["value"]["error"].is_null(), "{path}: {}", answer["value"]["message"]);
        answer["value"].clone()
    }

    #[track_caller]
    pub fn open(&self, url: &str) {
        self.post("/url", &json!({ "url": url }));
    }

    /// Runs a script in the page, and returns its result.
    #[track_caller]
    pub fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until the visible text of the page contains all parts.
    #[track_caller]
    pub fn wait_for_text(&self, parts: &[&str]) {
        let deadline = Instant::now() + LIMIT;
        loop {
            let text = self.run("return document.body.innerText");
            let text = text.as_str().expect("text");
            let missing: Vec<&&str> = parts.iter().filter(|part| !text.contains(**part)).collect();
            if missing.is_empty() {
                return;
            }
            assert!(Instant::now() < deadline, "{missing:?} is not in:\n{text}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Clicks the first element that contains the text.
    #[track_caller]
    pub fn click(&self, element: &str, text: &str) {
        let found = json!({ "using": "xpath", "value": format!("//{element}[contains(., '{text}')]") });
        let found = self.post("/element", &found);
        let id = found.as_object().and_then(|found| found.values().next()?.as_str()).expect("an element");
        self.post(&format!("/element/{id}/click"), &json!({}));
    }

    #[track_caller]
    pub fn click_when_there(&self, element: &str, text: &str) {
        self.wait_for_text(&[text]);
        self.click(element, text);
    }

    /// Returns when the page has noticed its new width. A window can't be as narrow as a phone, so this emulates one.
    #[track_caller]
    pub fn resize(&self, width: u32) {
        let size = json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false });
        self.post(
            "/goog/cdp/execute",
            &json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": size }),
        );
        self.run("return new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))");
    }

    /// Does nothing without the variable `TEST_SCREENSHOTS`, which names a directory.
    #[track_caller]
    pub fn save_screenshot(&self, name: &str) {
        let Ok(dir) = std::env::var("TEST_SCREENSHOTS") else { return };
        let image = self.post("/goog/cdp/execute", &json!({ "cmd": "Page.captureScreenshot", "params": {} }));
        let bytes = data_encoding::BASE64.decode(image["data"].as_str().expect("an image").as_bytes());
        std::fs::write(format!("{dir}/{name}.png"), bytes.expect("Base64")).expect("a writable directory");
    }

    /// Answers a question of the page with 'OK', and returns its text.
    #[track_caller]
    pub fn accept_question(&self) -> String {
        let text = self.agent.get(format!("{}/alert/text", self.session)).call();
        let text = text.expect("an answer").body_mut().read_to_string().expect("text");
        self.post("/alert/accept", &json!({}));
        text
    }

    /// The addresses that the pages below `url` have requested, also those that the security policy has refused.
    #[track_caller]
    pub fn requests(&self, url: &str) -> Vec<String> {
        let messages = self.log("performance").into_iter();
        let messages =
            messages.map(|text| serde_json::from_str::<Value>(&text).expect("JSON")["message"].take());
        let text = |value: &Value| value.as_str().expect("a URL").to_owned();
        let sent = messages.filter(|message| message["method"] == "Network.requestWillBeSent");
        let sent = sent.filter(|message| text(&message["params"]["documentURL"]).starts_with(url));
        sent.map(|message| text(&message["params"]["request"]["url"])).collect()
    }

    /// The messages of a log. `browser` has errors and violations.
    #[track_caller]
    pub fn log(&self, kind: &str) -> Vec<String> {
        let entries = self.post("/se/log", &json!({ "type": kind }));
        let entries = entries.as_array().expect("a list");
        entries.iter().map(|entry| entry["message"].as_str().expect("text").to_owned()).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ends Chromium.
        let _ = self.agent.delete(&self.session).call();
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}
