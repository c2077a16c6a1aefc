//! Controls headless Chromium through the WebDriver protocol.
//!
//! If `chromium` or `chromedriver` is not installed, tests that need them print the reason and are skipped.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use ledger_demo::process;
use serde_json::{Value, json};

use super::harness::*;

/// Options that keep Chromium from contacting any host but the tested node, and from outliving its driver: it exits
/// when the pipe between them closes.
const CHROMIUM_OPTIONS: [&str; 11] = [
    "--headless",
    "--remote-debugging-pipe",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    // `/dev/shm` is often too small in containers.
    "--disable-dev-shm-usage",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--disable-background-networking",
    "--disable-component-update",
    "--no-first-run",
    "--window-size=1200,1600",
];

pub(super) struct Browser {
    driver: Child,
    /// Kept open, because the driver may write to it.
    _output: BufReader<ChildStdout>,
    address: SocketAddr,
    session: String,
}

impl Browser {
    /// Starts a browser that keeps its files in `directory`. `None` if it is not installed; prints why.
    pub(super) fn start(directory: &Path) -> Option<Browser> {
        let missing = ["chromium", "chromedriver"].into_iter().find_map(|program| {
            let error = Command::new(program).arg("--version").output().err()?;
            Some(format!("failed to run {program}: {error}"))
        });
        if let Some(reason) = missing {
            ledger_test_support::skip("web page in Chromium", reason);
            return None;
        }
        // The driver binds the port on two addresses, and a port that it picks itself may be taken on the second.
        let port = process::free_ports(1).unwrap()[0];
        let mut command = Command::new("chromedriver");
        command
            .arg(format!("--port={port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut driver = command.spawn().unwrap();
        let mut output = BufReader::new(driver.stdout.take().unwrap());
        wait_until_it_listens(&mut output);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut browser = Browser { driver, _output: output, address, session: String::new() };
        let mut options = CHROMIUM_OPTIONS.map(str::to_owned).to_vec();
        options.push(format!("--user-data-dir={}", directory.display()));
        if rustix::process::geteuid().is_root() {
            // Chromium does not start as root otherwise.
            options.push("--no-sandbox".to_owned());
        }
        let wanted = json!({ "goog:chromeOptions": { "args": options } });
        let wanted = json!({ "capabilities": { "alwaysMatch": wanted } });
        let session = browser.call("POST", "/session", &wanted);
        browser.session = format!("/session/{}", session["sessionId"].as_str().unwrap());
        Some(browser)
    }

    /// Emulates a phone-sized viewport.
    pub(super) fn narrow(&self) {
        let size = json!({ "width": 390, "height": 844, "deviceScaleFactor": 2, "mobile": true });
        let body = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": size });
        self.call("POST", &format!("{}/goog/cdp/execute", self.session), &body);
    }

    pub(super) fn open(&self, url: &str) {
        self.call("POST", &format!("{}/url", self.session), &json!({ "url": url }));
    }

    pub(super) fn run(&self, script: &str) -> Value {
        let body = json!({ "script": script, "args": [] });
        self.call("POST", &format!("{}/execute/sync", self.session), &body)
    }

    /// The rendered text of an element.
    pub(super) fn text(&self, selector: &str) -> String {
        let text =
            self.run(&format!("return document.querySelector({selector:?})?.innerText ?? ''"));
        text.as_str().unwrap().to_owned()
    }

    /// Waits until an element's text contains these words, and returns it.
    pub(super) async fn shows(&self, selector: &str, words: &str) -> String {
        eventually(&format!("{selector} shows {words:?}"), async || {
            let text = self.text(selector);
            if text.contains(words) { Ok(text) } else { Err(text) }
        })
        .await
    }

    /// Clicks an element, which must be visible.
    pub(super) fn click(&self, selector: &str) {
        self.act_on(selector, "click", &json!({}));
    }

    pub(super) fn choose(&self, selector: &str, file: &Path) {
        self.act_on(selector, "value", &json!({ "text": file }));
    }

    fn act_on(&self, selector: &str, action: &str, body: &Value) {
        let wanted = json!({ "using": "css selector", "value": selector });
        let found = self.call("POST", &format!("{}/element", self.session), &wanted);
        let element = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
        self.call("POST", &format!("{}/element/{element}/{action}", self.session), body);
    }

    /// Sends a command to the driver; panics with its error.
    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let reply = self.try_call(method, path, body).unwrap();
        let value = reply["value"].clone();
        assert!(value.get("error").is_none(), "{method} {path}: {value}");
        value
    }

    fn try_call(&self, method: &str, path: &str, body: &Value) -> std::io::Result<Value> {
        let mut stream = TcpStream::connect(self.address)?;
        stream.set_read_timeout(Some(WAIT_MAX))?;
        let (address, body) = (self.address, body.to_string());
        let head = format!("{method} {path} HTTP/1.1\r\nhost: {address}\r\n");
        let request = format!("{head}content-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes())?;
        // The driver keeps the connection open, so read only `content-length` bytes.
        let (mut reply, mut length) = (BufReader::new(stream), 0);
        loop {
            let mut line = String::new();
            reply.read_line(&mut line)?;
            match line.split_once(':') {
                Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                    length = value.trim().parse().unwrap_or(0);
                }
                None if line.trim().is_empty() => break,
                _ => {}
            }
        }
        Ok(serde_json::from_reader(reply.take(length))?)
    }
}

/// Waits until the driver reports that it is listening.
fn wait_until_it_listens(output: &mut BufReader<ChildStdout>) {
    let mut line = String::new();
    while !line.contains("started successfully") {
        line.clear();
        assert!(output.read_line(&mut line).unwrap() > 0, "the driver exited");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Closes Chromium. If the driver is already gone, so is Chromium.
        let _ = self.try_call("DELETE", &self.session, &json!({}));
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}
