//! A headless Chromium, driven through the WebDriver protocol of Debian's `chromedriver`.

use std::{
    os::unix::process::CommandExt as _,
    process::{Child, Command},
    time::Duration,
};

use serde_json::{Value, json};
use tempfile::TempDir;
use test_kit::{TIMEOUT, tool};

use crate::{hosts::text, http, wait};

/// The browser resolves no name, so it can only reach addresses of this machine.
const FLAGS: [&str; 7] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
];
pub const TAB: char = '\u{e004}';
pub const ENTER: char = '\u{e007}';

/// One window. Dropping this value ends the browser.
pub struct Browser {
    driver: Child,
    address: String,
    session: String,
    dir: TempDir,
}

impl Browser {
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("driver.log");
        let mut command = tool("chromedriver");
        command.arg("--port=0").env("TMPDIR", dir.path()).env("HOME", dir.path()).process_group(0);
        let driver = command.stdout(std::fs::File::create(&log).unwrap()).spawn().unwrap();
        let mut browser = Self { driver, address: String::new(), session: String::new(), dir };
        browser.address = wait::until("chromedriver listens", TIMEOUT, async || {
            let log = text(&log);
            let port = log.split_once("successfully on port ").and_then(|(_, rest)| rest.split_once('.'));
            port.map(|(port, _)| format!("127.0.0.1:{port}")).ok_or(log.clone())
        })
        .await;
        let profile = format!("--user-data-dir={}", browser.dir.path().join("profile").display());
        let options = json!({
            "goog:chromeOptions": { "args": ([&FLAGS[..], &[&profile]].concat()) },
            "goog:loggingPrefs": { "browser": "ALL" },
        });
        let session = browser.call("", json!({ "capabilities": { "alwaysMatch": options } })).await;
        browser.session = format!("/{}", session["sessionId"].as_str().unwrap());
        browser
    }

    async fn call(&self, path: &str, arguments: Value) -> Value {
        let request = format!("POST /session{}{path}", self.session);
        let answer = http::request(&self.address, &request, &[], &arguments.to_string()).await.unwrap();
        assert_eq!(answer.status, 200, "{path}: {}", answer.body);
        serde_json::from_str::<Value>(&answer.body).unwrap()["value"].take()
    }

    /// Loads a page, and waits until it is loaded.
    pub async fn open(&self, url: &str) {
        self.call("/url", json!({ "url": url })).await;
    }

    /// Returns the value of a JavaScript expression in the page.
    pub async fn evaluate(&self, expression: &str) -> Value {
        self.call("/execute/sync", json!({ "script": format!("return {expression}"), "args": [] })).await
    }

    /// Waits until the visible text of the element contains `words`, without loading the page again.
    pub async fn until_shown(&self, selector: &str, words: &str) {
        wait::until(words, TIMEOUT, async || {
            let shown = self.evaluate(&format!("document.querySelector('{selector}')?.innerText")).await;
            if shown.as_str().is_some_and(|shown| shown.contains(words)) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
            Err(shown)
        })
        .await;
    }

    pub async fn press(&self, key: char) {
        let actions = ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
        self.call("/actions", json!({ "actions": [{ "type": "key", "id": "keys", "actions": actions }] }))
            .await;
    }

    /// Gives the screen a width in pixels, and the preferred colours: `light` or `dark`.
    pub async fn emulate(&self, width: u32, colours: &str) {
        let screen = json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false });
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": colours }] });
        for (command, arguments) in [("setDeviceMetricsOverride", screen), ("setEmulatedMedia", media)] {
            self.call(
                "/goog/cdp/execute",
                json!({ "cmd": format!("Emulation.{command}"), "params": arguments }),
            )
            .await;
        }
    }

    /// Returns the errors and warnings since the last call, such as failed requests and violated policies.
    pub async fn complaints(&self) -> Vec<Value> {
        self.call("/se/log", json!({ "type": "browser" })).await.as_array().unwrap().clone()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _it_may_have_ended =
            Command::new("kill").args(["-KILL", "--", &format!("-{}", self.driver.id())]).status();
        let _reaped = self.driver.wait();
    }
}
