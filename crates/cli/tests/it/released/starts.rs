//! Starts the command lines that worked with each release, and checks what their users may do.
//!
//! `tests/released/README.md` describes the scripts.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringhold_testkit::server::exe;
use ringhold_testkit::{
    Client, Folder, Process, any_port, eventually, free_address, send, try_send,
};

use super::recorded;

/// The upgrade steps of the changelog that these command lines and files need.
const UPGRADE_STEPS: [(&str, &str); 2] =
    [("databases 32", "databases 16"), ("databases 64", "databases 16")];

/// A running node with one client.
struct Session {
    _process: Process,
    client: Client,
    http: String,
    /// The header field with the credentials of the last `AUTH`.
    authorization: String,
}

impl Session {
    fn start(line: &str, folder: &Folder) -> Self {
        let exe = std::env::var_os("RINGHOLD_RECORD_EXE").unwrap_or_else(|| exe().into());
        let (resp, http) = (free_address(), free_address());
        let process = Process::spawn(
            Command::new("sh")
                .args([
                    "-c",
                    &format!(r#"exec env {} "$@""#, line.replacen("ringhold", r#""$0""#, 1)),
                ])
                .arg(exe)
                .args(["--resp", &resp, "--http", &http, "--threads", "1"])
                .args(["--resp-cluster", &any_port(), "--peer", &any_port()])
                .current_dir(&**folder)
                .env_clear(),
        );
        process.await_line(&resp);
        eventually(line, || try_send(&http, "GET /readyz", "").is_some_and(|it| it.0 == 200));
        Self {
            _process: process,
            client: Client::connect(&resp),
            http,
            authorization: String::new(),
        }
    }

    /// Returns the status of an HTTP request, or the reply to a command as JSON.
    fn request(&mut self, request: &str) -> String {
        if let Some(line) = request.strip_prefix("http ") {
            return send(&mut Client::connect(&self.http), line, &self.authorization, "")
                .0
                .to_string();
        }
        if let Some(login) = request.strip_prefix("AUTH ") {
            self.authorization = format!("Authorization: Bearer {}\r\n", login.replace(' ', ":"));
        }
        self.client.send(format!("{request}\r\n"));
        // A file has no length, so only its first line can be shown.
        if request == "DUMPDB" { self.client.line() } else { self.client.reply().to_string() }
    }
}

fn upgraded(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    UPGRADE_STEPS.iter().fold(text, |text, (old, new)| text.replace(old, new))
}

fn check(script: &Path) {
    if std::env::var_os("RINGHOLD_RECORD_TO").is_some_and(|it| !script.starts_with(it)) {
        return;
    }
    let text = upgraded(script);
    for case in text.split("\n$ ").skip(1) {
        let folder = Folder::default();
        for file in fs::read_dir(script.with_file_name("")).unwrap().map(Result::unwrap) {
            fs::write(folder.join(file.file_name()), upgraded(&file.path())).unwrap();
        }
        let case = case.replace("\\\n", "");
        let mut lines = case.lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
        let mut session = Session::start(lines.next().unwrap(), &folder);
        for line in lines {
            let (request, expected) = line.split_once(" => ").expect(line);
            let reply = session.request(request);
            let is_expected = reply.trim_start_matches('"').starts_with(expected);
            assert!(is_expected, "{}: {line}: {reply}", script.display());
        }
    }
}

#[test]
fn released_command_lines_and_configuration_files_start() {
    recorded("starts/settings.txt").iter().for_each(|it| check(it));
}

#[test]
fn released_access_rules_allow_and_forbid_the_same() {
    recorded("starts/access.txt").iter().for_each(|it| check(it));
}
