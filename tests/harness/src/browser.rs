//! Headless Chromium or Firefox, controlled through WebDriver, on a lab's hub (its host outside of the swarm).

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::clients::Client;
use crate::server::Server;
use crate::{Lab, Namespace, TIMEOUT, eventually, has_package, run, words};

/// Chromium only runs as root without its sandbox. The other flags keep it from depending on a
/// display, shared memory or the internet.
const CHROMIUM_FLAGS: &str = "--headless --no-sandbox --no-proxy-server --disable-gpu \
    --disable-dev-shm-usage --disable-background-networking --disable-component-update";
const DRIVER_PORT: u16 = 9515;

/// A WebDriver session. Chromium and its driver end when it is dropped.
pub struct Browser {
    hub: Namespace,
    /// The path prefix `session/ID/` of all commands. Empty until the session is created.
    session_path: String,
    is_firefox: bool,
    /// Holds the body of a command, because a script can exceed the size of an argument.
    body_file: PathBuf,
    _driver: Server,
}

impl Browser {
    /// Whether the required programs are installed. If not, prints why the test is skipped.
    #[must_use]
    pub fn is_installed() -> bool {
        // On Ubuntu, the program is a script that starts a snap, which cannot see a lab's files.
        if std::fs::read_to_string("/usr/bin/chromedriver")
            .is_ok_and(|script| script.contains("snap"))
        {
            crate::skip("needs a Chromium that is not a snap");
            return false;
        }
        has_package("chromedriver", "chromium-driver")
            && has_package("certutil", "libnss3-tools")
            && has_package("curl", "curl")
    }

    /// Starts a browser that also trusts `root_ca`, and resolves `*.example.com` to node 0.
    pub fn start(lab: &Lab, root_ca: Option<&Path>) -> Result<Self> {
        let home = lab.dir().join("browser");
        let trust_store = home.join(".pki/nssdb");
        std::fs::create_dir_all(&trust_store)?;
        if let Some(root_ca) = root_ca {
            // Adds it to Chromium's NSS database, as a trusted CA for TLS servers.
            run(Command::new("certutil")
                .current_dir(trust_store)
                .args(words("-A -d sql:. -t C,, -n root -i"))
                .arg(root_ca))?;
        }
        let driver_command = format!("HOME=$PWD TMPDIR=$PWD chromedriver --port={DRIVER_PORT}");
        let dns_flag = format!("--host-resolver-rules=MAP *.example.com {}", lab.node(0).address());
        let options = json!({
            "goog:chromeOptions": {"args": ([words(CHROMIUM_FLAGS), vec![&dns_flag]].concat())},
            "goog:loggingPrefs": {"browser": "WARNING"},
        });
        Self::with_driver(lab, &home, &driver_command, options)
    }

    /// Starts Firefox. If it or its driver is missing, prints why the test is skipped.
    pub fn start_firefox(lab: &Lab) -> Result<Option<Self>> {
        let (Some(firefox), Some(driver)) =
            (Client::Firefox.install(), Client::Geckodriver.install())
        else {
            return Ok(None);
        };
        let home = lab.dir().join("firefox");
        std::fs::create_dir_all(&home)?;
        // `emulate` needs access to the browser's own window.
        let command = format!(
            "HOME=$PWD TMPDIR=$PWD {} --allow-system-access --port {DRIVER_PORT}",
            driver.display()
        );
        let options = json!({"moz:firefoxOptions": {
            "binary": firefox,
            "args": ["-headless", "--width=1600", "--height=1200"],
            "prefs": {"network.proxy.type": 0},
        }});
        Self::with_driver(lab, &home, &command, options).map(Some)
    }

    fn with_driver(lab: &Lab, home: &Path, command: &str, mut options: Value) -> Result<Self> {
        let mut browser = Self {
            hub: Namespace::open(lab.hub().path())?,
            session_path: String::new(),
            is_firefox: options.get("moz:firefoxOptions").is_some(),
            body_file: home.join("body.json"),
            _driver: lab.outside(|| Server::start(home, "driver", command))?,
        };
        eventually("the driver", || browser.call("status", &Value::Null).map(|_status| true))?;
        options["timeouts"] = json!({"script": u64::try_from(TIMEOUT.as_millis())?});
        let session =
            browser.call("session", &json!({"capabilities": {"alwaysMatch": options}}))?;
        let session_id = session["sessionId"].as_str().context("no session")?;
        browser.session_path = format!("session/{session_id}/");
        Ok(browser)
    }

    #[must_use]
    pub fn name(&self) -> &'static str {
        if self.is_firefox { "firefox" } else { "chromium" }
    }

    /// Sends a WebDriver command as POST, or as GET if `body` is null.
    pub fn call(&self, command: &str, body: &Value) -> Result<Value> {
        let url = format!("127.0.0.1:{DRIVER_PORT}/{}{command}", self.session_path);
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", &url]);
        if !body.is_null() {
            std::fs::write(&self.body_file, body.to_string())?;
            curl.args(["-H", "Expect:", "--json"]).arg(format!("@{}", self.body_file.display()));
        }
        let response = self.hub.inside(|| run(&mut curl))?;
        let value = serde_json::from_str::<Value>(&response)?["value"].take();
        ensure!(
            value["error"].is_null(),
            "{command} {:.500}: {}",
            body.to_string(),
            value["message"]
        );
        Ok(value)
    }

    pub fn open(&self, url: &str) -> Result<()> {
        self.call("url", &json!({ "url": url })).map(drop)
    }

    /// Evaluates a JavaScript expression. If it yields a promise, waits for the result.
    pub fn evaluate(&self, expression: &str) -> Result<Value> {
        self.call("execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    /// Waits until a JavaScript expression is true. After a timeout, the error has the page text.
    pub fn wait(&self, condition: &str) -> Result<()> {
        eventually(condition, || {
            let is_true = self.evaluate(&format!("!!({condition})"))? == true;
            ensure!(is_true, "{}", self.text()?);
            Ok(true)
        })
    }

    pub fn wait_text(&self, text: &str) -> Result<()> {
        self.wait(&format!("document.body.innerText.includes({})", json!(text)))
    }

    /// Waits for the element with a CSS selector, and clicks it.
    pub fn click(&self, selector: &str) -> Result<()> {
        self.send_to_element(selector, "click", &json!({}))
    }

    /// Replaces the text of a field.
    pub fn enter(&self, selector: &str, text: &str) -> Result<()> {
        self.send_to_element(selector, "clear", &json!({}))?;
        self.send_to_element(selector, "value", &json!({ "text": text }))
    }

    /// Types into an element, without clearing it. `\n` is the key Enter.
    pub fn press(&self, selector: &str, keys: &str) -> Result<()> {
        self.send_to_element(selector, "value", &json!({"text": keys.replace('\n', "\u{e007}")}))
    }

    fn send_to_element(&self, selector: &str, command: &str, body: &Value) -> Result<()> {
        eventually(selector, || {
            let element =
                self.call("element", &json!({"using": "css selector", "value": selector}))?;
            // The ID is the only value of the object, under a key that WebDriver defines.
            let id = element
                .as_object()
                .and_then(|object| object.values().next()?.as_str())
                .context("no element")?;
            self.call(&format!("element/{id}/{command}"), body).map(|_response| true)
        })
    }

    /// The errors and warnings in the console since the last call. Firefox reports none.
    pub fn console(&self) -> Result<Value> {
        if self.is_firefox {
            return Ok(json!([]));
        }
        self.call("se/log", &json!({"type": "browser"}))
    }

    pub fn devtools(&self, command: &str, parameters: &Value) -> Result<Value> {
        self.call("goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    /// Sets the size of the page in pixels, and the color scheme: `light` or `dark`.
    pub fn emulate(&self, width: u32, height: u32, color_scheme: &str) -> Result<()> {
        if self.is_firefox {
            // Its window cannot be as narrow as a phone, so the page inside of it is resized.
            let script = format!(
                "gBrowser.selectedBrowser.style.cssText = 'min-width: {width}px; max-width: {width}px; \
                 min-height: {height}px; max-height: {height}px'; Services.prefs.setIntPref( \
                 'layout.css.prefers-color-scheme.content-override', {})",
                u8::from(color_scheme == "light")
            );
            self.call("moz/context", &json!({"context": "chrome"}))?;
            self.call("execute/sync", &json!({"script": script, "args": []}))?;
            self.call("moz/context", &json!({"context": "content"}))?;
            return self.wait(&format!("innerWidth == {width} && matchMedia('(prefers-color-scheme: {color_scheme})').matches"));
        }
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &size)?;
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": color_scheme}]});
        self.devtools("Emulation.setEmulatedMedia", &media).map(drop)
    }

    /// Writes a PNG file.
    pub fn screenshot(&self, file: &Path) -> Result<()> {
        let image = self.call("screenshot", &Value::Null)?;
        Ok(std::fs::write(file, BASE64_STANDARD.decode(image.as_str().unwrap_or_default())?)?)
    }

    /// The visible text of the page.
    pub fn text(&self) -> Result<String> {
        Ok(self.evaluate("document.body.innerText")?.as_str().unwrap_or_default().to_owned())
    }
}
