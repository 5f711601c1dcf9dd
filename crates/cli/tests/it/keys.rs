//! Tests of the key, namespace and configuration subcommands against a real node.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, Output, Stdio};

use ringhold_testkit::server::{Server, exe};
use ringhold_testkit::{Folder, free_address, now, secs_left};

#[test]
fn keys_are_read_and_written_from_the_command_line() {
    let (node, since) = (Server::start("a", &[]), now());
    node.check(&["get", "k"], 1, "");
    node.check(&["set", "k", "value", "--ttl", "100s"], 0, "");
    node.check(&["get", "k"], 0, "value");
    node.check(&["set", "k", "other", "--if-absent"], 1, "");
    node.check(&["set", "none", "other", "--if-present"], 1, "");
    node.check(&["ttl", "k", "--set", "1h"], 0, "");
    let ttl: u64 = String::from_utf8_lossy(&node.run(&["ttl", "k"]).stdout).trim().parse().unwrap();
    assert!(secs_left(3600, since).contains(&ttl), "{ttl}");
    node.check(&["incr", "n"], 0, "1\n");
    node.check(&["incr", "n", "--by", "-5"], 0, "-4\n");
    node.check(&["incr", "k"], 1, "");
    node.check(&["ttl", "n"], 0, "none\n");
    node.command("HSET hash field 1");
    node.check(&["ttl", "hash"], 0, "none\n");
    node.command("EXPIRE hash 3600");
    let ttl = String::from_utf8_lossy(&node.run(&["ttl", "hash"]).stdout).trim().parse().unwrap();
    assert!(secs_left(3600, since).contains(&ttl), "{ttl}");
    node.command("DEL hash");
    node.check(&["set", "a/b c%", "odd"], 0, "");
    node.check(&["get", "a/b c%"], 0, "odd");
    node.check(&["keys", "--prefix", "a"], 0, "a/b c%\n");
    node.check(&["del", "a/b c%", "none"], 0, "");
    node.check(&["set", "b", "there"], 0, "");
    node.check(&["del", "none", "b", "b", "--json"], 0, "{\"deleted\":1}\n");
    node.check(&["del", "none", "--json"], 0, "{\"deleted\":0}\n");
    node.check(&["del", "-n", "nowhere", "k"], 1, "");
    node.check(&["set", "-n", "db2", "k", "two"], 0, "");
    node.check(&["keys", "-n", "db2", "--json"], 0, "{\"key\":\"k\"}\n");
    node.check(&["keys", "-n", "nowhere"], 1, "");
    let json = node.run(&["get", "k", "--json"]).stdout;
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    assert_eq!((&json["key"], &json["value"]), (&"k".into(), &"value".into()));
    let version = json["version"].as_str().unwrap();
    node.check(&["set", "k", "third", "--if-version", version], 0, "");
    node.check(&["set", "k", "fourth", "--if-version", version], 1, "");
    node.check(&["get"], 2, "");
    assert!(String::from_utf8_lossy(&node.run(&["status"]).stdout).contains("state       active"));
}

#[test]
fn bench_over_http_honors_its_flags() {
    let node = Server::start("a", &[]);
    let pid = node.id().to_string();
    let flags = "bench --json --connections 4 --keys 300 --preload --warmup 10ms --requests 3000 --zipf 0.99 --value-len 10-3000";
    let mut args: Vec<&str> = flags.split(' ').collect();
    args.extend(["--read-share", "0.7", "--ttl", "1h", "--server-pid", &pid]);
    let output = node.run(&args);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(output.status.success(), "{report}");
    assert_eq!((&report["wrong"], &report["hit_ratio"]), (&0.into(), &1.0.into()), "{report}");
    assert!(report["stored"].as_u64().unwrap() > 600, "{report}");
    assert!(report["server_cpu_us"]["total"].as_f64().unwrap() > 0.0, "{report}");
    let ttl = node.run(&["ttl", "key:000000000007"]).stdout;
    let ttl: u64 = String::from_utf8_lossy(&ttl).trim().parse().unwrap();
    assert!((3000..=3600).contains(&ttl), "{ttl}");
    let length = |key: &str| node.run(&["get", key]).stdout.len();
    let lengths = [length("key:000000000001"), length("key:000000000002")];
    assert!(lengths.iter().all(|len| (10..=3000).contains(len)), "{lengths:?}");
    assert_ne!(lengths[0], lengths[1]);
}

#[test]
fn namespaces_are_created_and_deleted_from_the_command_line() {
    let (node, since) = (Server::start("a", &[]), now());
    node.check(&["ns", "get", "tenant-1.a_b"], 1, "");
    node.check(&["ns", "set", "tenant-1.a_b", "--quota", "1KiB"], 1, "");
    let made =
        node.run(&["ns", "set", "tenant-1.a_b", "--default-ttl", "1h", "--no-eviction", "--json"]);
    let made: serde_json::Value = serde_json::from_slice(&made.stdout).unwrap();
    assert_eq!((&made["default_ttl"], &made["eviction"]), (&"3600000ms".into(), &false.into()));
    node.check(&["set", "-n", "tenant-1.a_b", "k", "v"], 0, "");
    let ttl = node.run(&["ttl", "-n", "tenant-1.a_b", "k"]).stdout;
    let ttl: u64 = String::from_utf8_lossy(&ttl).trim().parse().unwrap();
    assert!(secs_left(3600, since).contains(&ttl), "{ttl}");
    let updated = node.run(&["ns", "update", "tenant-1.a_b", "--ack", "confirm", "--json"]);
    let updated: serde_json::Value = serde_json::from_slice(&updated.stdout).unwrap();
    assert_eq!((&updated["ack"], &updated["eviction"]), (&"confirm".into(), &false.into()));
    assert_eq!(updated["default_ttl"], made["default_ttl"]);
    node.check(&["ns", "update", "missing", "--ack", "confirm"], 1, "");
    let list = String::from_utf8_lossy(&node.run(&["ns", "list"]).stdout).into_owned();
    assert!(list.contains("default ") && list.contains("tenant-1.a_b "), "{list}");
    let got =
        String::from_utf8_lossy(&node.run(&["ns", "get", "tenant-1.a_b"]).stdout).into_owned();
    assert!(got.contains("entries       1\n"), "{got}");
    node.check(&["ns", "del", "tenant-1.a_b"], 0, "");
    node.check(&["get", "-n", "tenant-1.a_b", "k"], 1, "");
}

#[test]
fn settings_are_shown_with_their_origin() {
    let folder = Folder::default();
    let file = folder.join("config.toml");
    std::fs::write(&file, "threads = 3\nmemory = \"64MiB\"\n").unwrap();
    let path = file.to_str().unwrap();
    let output = Command::new(exe())
        .args(["config", "--show", "--config", path, "--node", "n1"])
        .env("RINGHOLD_MEMORY", "128MiB")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let row = |name: &str| -> String {
        let found = text.lines().find(|line| line.starts_with(&format!("{name} = ")));
        let line = found.unwrap_or_else(|| panic!("{name} in {text}"));
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(row("node"), "node = \"n1\" # command line");
    assert_eq!(row("memory"), "memory = \"128MiB\" # environment: RINGHOLD_MEMORY");
    assert_eq!(row("threads"), format!("threads = 3 # file: {path}"));
    assert_eq!(row("max-value"), "max-value = \"8MiB\" # default");
    // The output must itself be a valid configuration file.
    std::fs::write(&file, &text).unwrap();
    let again = Command::new(exe()).args(["config", "--config", path]).output().unwrap();
    let stderr = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(again.status.success(), "{stderr}");
}

/// Runs `config --json` with the given flags and environment. Returns each setting's `value` and
/// `origin`.
fn config_json(flags: &[&str], variables: &[(&str, &str)]) -> serde_json::Value {
    let output = Command::new(exe())
        .args(["config", "--json"])
        .args(flags)
        .env_clear()
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{flags:?} {variables:?}: {stderr}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn boolean_flags_and_environment_override_the_file() {
    let folder = Folder::default();
    let file = folder.join("config.toml");
    let path = file.to_str().unwrap();
    let flags = ["--config", path, "--join", "127.0.0.1:1", "--data-dir", "/nowhere"];
    for name in
        ["insecure", "bootstrap", "rejoin-empty", "witness", "standby", "io-uring", "fast-drain"]
    {
        let variable = format!("RINGHOLD_{}", name.replace('-', "_").to_ascii_uppercase());
        let of_variable = format!("environment: {variable}");
        let of_file = format!("file: {path}");
        let [on, off, bare] = ["=true", "=false", ""].map(|value| format!("--{name}{value}"));
        for (in_file, of_environment, flag, value, origin) in [
            (true, None, None, true, &*of_file),
            (true, Some("false"), None, false, &*of_variable),
            (false, Some("1"), None, true, &*of_variable),
            (true, None, Some(&off), false, "command line"),
            (false, Some("false"), Some(&on), true, "command line"),
            (false, Some("false"), Some(&bare), true, "command line"),
        ] {
            std::fs::write(&file, format!("{name} = {in_file}\n")).unwrap();
            let flags: Vec<&str> = flags.iter().copied().chain(flag.map(String::as_str)).collect();
            let variables: Vec<_> =
                of_environment.iter().map(|value| (variable.as_str(), *value)).collect();
            let row = &config_json(&flags, &variables)[name];
            assert_eq!(
                (&row["value"], &row["origin"]),
                (&value.into(), &origin.into()),
                "{in_file} {variables:?} {flag:?}"
            );
        }
    }
    let output = ringhold(&["config", "--insecure=maybe"]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.status.code() == Some(2) && stderr.contains("expected true or false"),
        "{stderr}"
    );
}

#[test]
fn default_node_names_are_unique_and_stable() {
    let name = |flags: &str| -> String {
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let node = config_json(&flags, &[])["node"]["value"].as_str().unwrap().to_owned();
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        node.strip_prefix(&format!("{host}-"))
            .expect("the name starts with the host name")
            .to_owned()
    };
    let none = "--http unix:h,127.0.0.1:0 --resp 127.0.0.1:0 --peer 127.0.0.1:0";
    for (flags, expected) in [
        ("", "7380"),
        ("--http 127.0.0.1:7480", "7480"),
        ("--http unix:h,127.0.0.1:0,127.0.0.1:7481,127.0.0.1:7482", "7481"),
        ("--http 127.0.0.1:0 --resp 127.0.0.1:7479", "7479"),
        ("--http unix:h --resp unix:r --peer 127.0.0.1:7483", "7483"),
    ] {
        assert_eq!(name(flags), expected, "{flags}");
    }
    assert_ne!(name(none), name(none), "each process gets a different name");
    let [one, other] = ["one", "other"].map(|dir| format!("{none} --data-dir {dir}"));
    assert_eq!(name(&one), name(&one), "the same data directory gives the same name");
    assert_ne!(name(&one), name(&other));
}

#[test]
fn binary_value_round_trips_through_stdin_and_stdout() {
    let node = Server::start("a", &[]);
    let value: Vec<u8> = (0..300_000_u32).map(|number| (number % 251) as u8).collect();
    let mut set = Command::new(exe())
        .args(["set", "bytes", "--endpoint", &node.http])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    set.stdin.take().unwrap().write_all(&value).unwrap();
    assert!(set.wait().unwrap().success());
    assert_eq!(node.run(&["get", "bytes"]).stdout, value);
}

#[test]
fn listed_binary_keys_are_accepted_by_every_subcommand() {
    let node = Server::start("a", &[]);
    // `node.run` accepts only UTF-8 arguments.
    let run = |args: &[&[u8]]| {
        let args = args.iter().map(|word| OsStr::from_bytes(word));
        let mut command = Command::new(exe());
        let output = command.args(args).env("RINGHOLD_ENDPOINT", &node.http).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{stderr}");
        String::from_utf8(output.stdout).unwrap()
    };
    // The last key decodes to the text `base64:a`, which is not valid base64 itself.
    let keys: [&[u8]; 5] = [b"\xff\xfe", b"two\nlines", b"-n", b"plain", b"base64:YmFzZTY0OmE="];
    for key in keys {
        run(&[b"set", b"--", key, b"value"]);
    }
    let listed = run(&[b"keys"]);
    let mut lines: Vec<&str> = listed.lines().collect();
    lines.sort_unstable();
    let expected =
        ["base64://4=", "base64:LW4=", "base64:YmFzZTY0OmE=", "base64:dHdvCmxpbmVz", "plain"];
    assert_eq!(lines, expected);
    for line in &lines {
        node.check(&["get", line], 0, "value");
        node.check(&["incr", line], 1, "");
        node.check(&["ttl", line], 0, "none\n");
        assert!(node.run(&["ring", "locate", line]).status.success(), "{line}");
    }
    assert_eq!(run(&[b"get", b"\xff\xfe"]), "value");
    assert_eq!(run(&[b"keys", b"--prefix", b"\xff"]), "base64://4=\n");
    assert_eq!(run(&[b"keys", b"--prefix", b"base64:/w=="]), "base64://4=\n");
    node.check(&["ttl", "base64://4=", "--json"], 0, "{\"key_b64\":\"//4=\",\"ttl_s\":null}\n");
    node.check(&["get", "base64:a"], 2, "");
    node.check(&[&["del"][..], &lines].concat(), 0, "");
    node.check(&["keys"], 0, "");
}

#[test]
fn exit_code_distinguishes_failure_from_unknown_outcome() {
    let run = |args: &[&str], endpoint: &str| {
        let output = Command::new(exe())
            .args(args)
            .env("RINGHOLD_ENDPOINT", endpoint)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let free = free_address();
    let (code, stderr) = run(&["set", "k", "v"], &format!("http://{free}"));
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("request to"), "{stderr}");
    assert_eq!(run(&["get", "k"], "ftp://localhost").0, Some(1));
    // This server reads the request and closes. A write's outcome is then unknown, while a read
    // just fails.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", unresponsive.local_addr().unwrap());
    let accept = move || {
        for stream in unresponsive.incoming().take(2) {
            let mut stream = stream.unwrap();
            let mut bytes = [0; 64];
            let _len = stream.read(&mut bytes).unwrap();
        }
    };
    std::thread::Builder::new().spawn(accept).unwrap();
    assert_eq!(run(&["set", "k", "v"], &endpoint).0, Some(3));
    assert_eq!(run(&["get", "k"], &endpoint).0, Some(1));
}

fn ringhold(args: &[&str]) -> Output {
    Command::new(exe()).args(args).env_clear().output().unwrap()
}

#[test]
fn version_is_printed_as_text_and_json() {
    let text = String::from_utf8(ringhold(&["version"]).stdout).unwrap();
    assert!(text.starts_with("ringhold 0."), "{text}");
    let json: serde_json::Value =
        serde_json::from_slice(&ringhold(&["version", "--json"]).stdout).unwrap();
    assert!(text.contains(json["version"].as_str().unwrap()), "{text} {json}");
    let commit = json["commit"].as_str().unwrap_or("unknown");
    assert!(text.ends_with(&format!(", commit {commit:.12}\n")), "{text} {json}");
    assert_eq!(json["commit"].as_str().unwrap_or_default(), env!("BUILD_COMMIT"));
}

#[test]
fn shells_can_complete_every_subcommand() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = ringhold(&["completions", shell]);
        assert_eq!(output.status.code(), Some(0), "{shell}");
        let text = String::from_utf8(output.stdout).unwrap();
        for word in ["serve", "bench", "completions", "max-connections"] {
            assert!(text.contains(word), "{word} for {shell}");
        }
    }
    assert_eq!(ringhold(&["completions", "abacus"]).status.code(), Some(2));
}

#[test]
fn broken_stdout_pipe_prints_no_error() {
    for args in [&["completions", "bash"][..], &["version"], &["config"], &["config", "--json"]] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(exe());
        let output = command.args(args).env_clear().stdout(writer).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!((output.status.code(), &*stderr), (Some(1), ""), "{args:?}");
    }
}

#[test]
fn config_file_errors_name_the_file_line_and_valid_values() {
    let folder = Folder::default();
    let path = folder.join("config.toml");
    let name = path.display().to_string();
    for (line, part) in [
        ("memory = \"much\"", "such as 512MiB"),
        ("memroy = \"1GiB\"", "`memory`"),
        ("threads", "line 2"),
        ("threads = 0", "must be between 1 and 1024"),
        ("max-connections = 0", "at least 1"),
        ("memory = true", "or a number of bytes"),
        ("disable-command = [\"flushal\"]", "unknown command `flushal`"),
    ] {
        std::fs::write(&path, format!("insecure = true\n{line}\n")).unwrap();
        for subcommand in ["serve", "config"] {
            let output = ringhold(&[subcommand, "--config", &name]);
            let text = String::from_utf8_lossy(&output.stderr).into_owned();
            assert_ne!(output.status.code(), Some(0), "{line}");
            for part in [name.as_str(), "line 2", part] {
                assert!(text.contains(part), "{part} is not in {text}");
            }
        }
    }
}
