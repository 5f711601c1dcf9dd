//! Tests of the translation of Redis's settings.

use clap::CommandFactory as _;
use ringhold_testkit::Folder;

use super::translate_in;
use crate::args::Cli;

/// Checks that the translated line and its warnings, or the error, have each of `expected`, and
/// none of those that start with `!`. Words are separated by `|`, and those before `ringhold` are
/// variables.
#[track_caller]
fn check(line: &str, expected: &[&str]) {
    let line = format!("|{line}");
    let (variables, words) = line.split_once("|ringhold").unwrap();
    let variable = |name: &str| {
        variables.split('|').find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.into()))
    };
    let words = words.split('|').map(Into::into).collect();
    let text = match translate_in(words, &Cli::command(), &variable) {
        Ok((words, warnings)) => {
            assert!(Cli::command().try_get_matches_from(&words).is_ok(), "{words:?}");
            format!("{} {}", words.join(" ".as_ref()).to_string_lossy(), warnings.join(" "))
        }
        Err(error) => format!("error: {error:#}"),
    };
    for part in expected {
        assert_eq!(
            text.contains(part.trim_start_matches('!')),
            !part.starts_with('!'),
            "{part}: {text}"
        );
    }
}

#[test]
fn volatile_policy_logs_every_entry_however_it_is_given() {
    for line in [
        "ringhold|redis-server|--dir|/d|--maxmemory-policy|volatile-lru",
        "ringhold|redis-server|--dir|/d|--maxmemory-policy=volatile-lru",
        "ringhold|redis-server|--dir|/d|--maxmemory-policy volatile-lru",
        "RINGHOLD_MAXMEMORY_POLICY=volatile-lru|ringhold|redis-server|--dir|/d",
    ] {
        check(line, &["--write-log=all"]);
    }
    check("ringhold|redis-server|--dir|/d|--maxmemory-policy|allkeys-lru", &["!--write-log"]);
}

#[test]
fn flags_of_redis_become_those_of_serve() {
    check("ringhold|serve|--memory|1GiB", &["serve --memory 1GiB", "!--resp"]);
    check(
        "ringhold|serve|--maxmemory|1g|--port|7000",
        &["--memory=1000000000", "--resp=127.0.0.1:7000", "noeviction", "!--http"],
    );
    check(
        "ringhold|--maxmemory 64mb|--maxmemory-policy allkeys-lru",
        &["--memory=67108864", "=allkeys-lru", ":6379"],
    );
    check("ringhold|redis-server|--port|1|--resp|127.0.0.1:2", &["!--resp=", "--http=127.0.0.1:0"]);
    check(
        "ringhold|redis-server|--bind|*|-192.0.2.1|--unixsocket|/s",
        &["--resp=0.0.0.0:6379,unix:/s"],
    );
    check(
        "ringhold|serve|--requirepass|--odd|--hz|10|--tcp-backlog|5",
        &["--requirepass=--odd", "hz, tcp-backlog"],
    );
    check(
        "ringhold|serve|--save|300|10|60|10000|--dir|/d",
        &["--backup-interval=60", "--snapshot-dir=/d", "--restore-backup=true"],
    );
    check(
        "ringhold|redis-server|--save||--dir|/d|--appendonly|no",
        &["!--snapshot-dir", "!not saved", "!error"],
    );
    let tls = "ringhold|serve|--tls-port|6380|--tls-cert-file|c|--tls-key-file|k";
    check(
        &format!("{tls}|--tls-ca-cert-file|a"),
        &[":6380", "--tls-client-ca-file=a", "7379 stays closed"],
    );
    check(&format!("{tls}|--port|0|--tls-auth-clients|no"), &[":6380", "!client-ca", "!closed"]);
}

#[test]
fn image_serves_redis_port_with_its_password_and_keeps_the_peer_port_private() {
    let image = "RINGHOLD_RESP=0.0.0.0:7379|RINGHOLD_PEER=0.0.0.0:7381|REDIS_PASSWORD=p|ringhold";
    check(
        &format!("{image}|redis-server"),
        &["--resp=0.0.0.0:6379", "--requirepass=p", "--peer=127.0.0.1:7381", "--snapshot-dir=."],
    );
    check(&format!("{image}|redis-server|--join|a:1"), &["!--peer", "!--node", "--snapshot-dir=."]);
    check(&format!("{image}|serve"), &["--fallback-password=p", "!--resp"]);
}

#[test]
fn default_files_yield_to_the_settings_of_ringhold() {
    let folder = Folder::default();
    let with = |text: &str, expected: &[&str]| {
        let path = folder.write("own.toml", text);
        check(&format!("ringhold|redis-server|--config|{}", path.display()), expected);
    };
    with("", &["--snapshot-dir=.", "--backup-dir=./backups", "--adopt-name"]);
    with("node = 'a'\ndata-dir = 'd'", &["--snapshot-dir=d", "=d/backups", "!--adopt-name"]);
    with("snapshot-dir = 's'", &["!--snapshot-dir", "!--backup"]);
    with("backup-dir = 'b'\nbackup-interval = 0", &["--snapshot-dir=.", "!--backup", "!-writes"]);
    with("witness = true", &["--snapshot-dir=.", "!--backup"]);
    check("ringhold|redis-server|--data-dir=d", &["--snapshot-dir=d"]);
    check("ringhold|redis-server|--witness|--join|a:1", &["--snapshot-dir=.", "!--backup"]);
}

#[test]
fn serve_refuses_a_variable_that_restricts_access_unless_a_flag_replaces_it() {
    for (variable, flag) in [
        ("REDIS_ACLFILE=f", "--acl-file"),
        ("REDIS_ALLOW_REMOTE_CONNECTIONS=no", "--resp"),
        ("VALKEY_DISABLE_COMMANDS=KEYS", "--disable-command"),
        ("REDIS_OVERRIDES_FILE=f", "--password-file"),
        ("REDIS_TLS_ENABLED=yes", "--tls-cert-file"),
        ("REDIS_ARGS=--requirepass hidden", "--password-file"),
        ("REDIS_EXTRA_FLAGS=--timeout 1 --aclfile f", "--acl-file"),
    ] {
        let name = variable.split('=').next().unwrap();
        check(&format!("{variable}|ringhold|serve"), &["error", name, flag, "!hidden"]);
        check(&format!("{variable}|ringhold|serve|{flag}|127.0.0.1:1"), &["!error", name]);
    }
    check("REDIS_TLS_ENABLED=no|REDIS_ARGS=--timeout 1|ringhold|serve", &["!error"]);
}

#[test]
fn bind_and_port_0_govern_every_listener() {
    let image = "RINGHOLD_HTTP=0.0.0.0:1|RINGHOLD_RESP_CLUSTER=:2|RINGHOLD_MEMCACHED=[::]:3|\
        RINGHOLD_ADMIN=192.0.2.9:4|RINGHOLD_PEER=0.0.0.0:5|ringhold";
    let local =
        ["http=127.0.0.1:1 ", "cluster=127.0.0.1:2 ", "memcached=[::1]:3 ", "admin=127.0.0.1:4 "];
    for (line, expected) in [
        ("redis-server|--bind|127.0.0.1", &local[..]),
        ("serve|--port|0|--unixsocket|/s", &local),
        (
            "serve|--bind|127.0.0.1|192.0.2.1",
            &["http=192.0.2.1:1,127.0.0.1:1 ", "peer=192.0.2.1:5 "],
        ),
        ("redis-server|--bind|*", &["http=0.0.0.0:1 ", "admin=192.0.2.9:4 ", "peer=127.0.0.1:5 "]),
        ("redis-server|--port|0|--unixsocket|/s", &["http=none", "cluster=none", "admin=none"]),
        ("redis-server|--bind|127.0.0.1|--http|0.0.0.0:9", &["!--http="]),
    ] {
        check(&format!("{image}|{line}"), expected);
    }
    check("ringhold|redis-server|--bind|*", &["!--http"]);
}

#[test]
fn setting_that_cannot_be_kept_is_refused_with_its_remedy() {
    for (flags, remedy) in [
        ("--appendonly|yes|--appendfsync|always", "everysec"),
        ("--replicaof|host|1", "--follow"),
        ("--maxmemory|lots", "256mb"),
        ("--unixsocketperm|999", "octal"),
        ("--tls-port|1|--tls-protocols|TLSv1.3", "TLS 1.2 and 1.3"),
        ("--save|60", "pairs"),
        ("--databases|50", "at most 16"),
        ("--acl-pubsub-default|some", "allchannels or"),
        ("--user|app|on|+nothing", "modifier"),
        ("--port|70000", "number"),
        ("--requirepass", "one value"),
        ("--rename-command|CONFIG|hidden", "not renamed"),
        ("--tls-port|1|--tls-cert-file|c|--tls-key-file|k", "tls-auth-clients no"),
        ("--tls-ca-cert-file|a", "--tls-client-ca-file"),
    ] {
        check(&format!("ringhold|serve|{flags}"), &["error:", remedy]);
    }
}

#[test]
fn file_is_read_as_redis_reads_it_and_flags_override_it() {
    let folder = Folder::default();
    let other = folder.write("other", "rename-command FLUSHALL \"\"\nrename-command DEBUG \"\"\n");
    let text = format!(
        "\u{feff}# comment\r\nPORT 1\r\nrequirepass \"a b\"\r\ncluster-enabled yes\r\ninclude {}\r\n",
        other.display()
    );
    let path = folder.write("redis.conf", text).display().to_string();
    check(&format!("ringhold|serve|--config|{path}"), &["cluster-enabled", "line 4"]);
    check(
        &format!("ringhold|{path}|--cluster-enabled|no|--port|2"),
        &[":2 ", "--requirepass=a b", "--disable-command=flushall "],
    );
    let cycle = folder.write("cycle.conf", "");
    folder.write("cycle.conf", format!("include {}", cycle.display()));
    check(&format!("ringhold|{}", cycle.display()), &["cycle of"]);
    check(
        &format!("ringhold|{}", folder.write("typo.conf", "requirepas secret").display()),
        &["unknown", "!secret"],
    );
    check(
        &format!(
            "ringhold|serve|--config|{}",
            folder.write("own.toml", "maxmemory-policy = \"noeviction\"").display()
        ),
        &["--config", "!error"],
    );
}

#[test]
fn empty_password_opens_only_the_port_of_redis() {
    let image =
        "ALLOW_EMPTY_PASSWORD=yes|RINGHOLD_RESP=0.0.0.0:7379|RINGHOLD_HTTP=0.0.0.0:7380|ringhold";
    check(
        &format!("{image}|redis-server"),
        &["--insecure", "0.0.0.0:6379", "--http=127.0.0.1:7380"],
    );
    check(&format!("{image}|redis-server|--user|app|on|>p"), &["--insecure"]);
    for command in [
        "serve",
        "redis-server|--requirepass|p",
        "redis-server|--user|default|on|>p",
        "redis-server|--join|a:1",
    ] {
        check(&format!("{image}|{command}"), &["!--insecure", "!--http"]);
    }
}

#[test]
fn variables_of_other_images_apply_unless_a_flag_overrides_them() {
    let folder = Folder::default();
    let file = format!(
        "ALLOW_EMPTY_PASSWORD=yes|REDIS_PASSWORD_FILE={}",
        folder.write("p", "#p\n").display()
    );
    for (variables, expected) in [
        (&*file, &["--requirepass=#p ", "!--insecure"][..]),
        (
            "REDIS_ARGS=--requirepass \"a b\" --timeout 1 --maxmemory-policy volatile-lru",
            &["=a b ", "timeout=2", "=volatile-lru"],
        ),
        ("VALKEY_DISABLE_COMMANDS=FLUSHDB,KEYS|VALKEY_PORT_NUMBER=7", &["=flushdb,keys", ":7 "]),
        (&format!("REDIS_PASSWORD=q|{file}"), &["=#p ", "ignoring REDIS_PASSWORD,"]),
        ("RINGHOLD_RESP=0.0.0.0:1|REDIS_ALLOW_REMOTE_CONNECTIONS=no", &["--resp=127.0.0.1:6379"]),
        ("REDIS_RDB_POLICY=900#1 30#5|REDIS_IO_THREADS=3", &["interval=30 ", "--threads=3"]),
        ("REDIS_RDB_POLICY=900#1,30#5", &["!error", "ignoring REDIS_RDB_POLICY"]),
        ("REDIS_RDB_POLICY_DISABLED=yes|REDIS_AOF_ENABLED=no", &["!--snapshot-dir", "!error"]),
        ("REDIS_DATA_DIR=missing|REDIS_MASTER_HOST=h", &["!error", "_DATA_DIR", "_MASTER_HOST"]),
        ("REDIS_DISABLE_COMMANDS_FILE=missing", &["error", "REDIS_DISABLE_COMMANDS_FILE"]),
        ("REDIS_EXTRA_FLAGS=--maxmemory-policy volatile-lru", &["--write-log=all"]),
        ("REDIS_AOF_ENABLED=yes", &["!error", "--write-log=all"]),
        ("REDIS_EXTRA_FLAGS=--notify-keyspace-events KEAoc", &["events=KEA ", "\"oc\""]),
        ("REDIS_TLS_ENABLED=yes", &["error", "--tls-port"]),
        ("REDIS_EXTRA_FLAGS=--requirepas secret", &["error", "!secret"]),
    ] {
        check(&format!("{variables}|ringhold|redis-server|--timeout|2"), expected);
    }
}

#[test]
fn setting_that_protects_nothing_is_a_warning() {
    for (flags, expected) in [
        ("--slowlog-max-len|-5", "slowlog-max-len=0 "),
        ("--lua-time-limit|120000", "using 60000"),
        ("--client-output-buffer-limit|other|0|0|0", "pubsub"),
        ("--log-format logfmt", "legacy or json"),
        ("--unixsocket|s|--unixsocketperm|770|--unixsocketgroup|web", "--socket-mode=448 "),
        ("--unixsocket|s|--unixsocketperm|777|--unixsocketgroup|web", "--socket-mode=511 "),
        ("--save||--shutdown-on-sigterm|save", "--snapshot-dir=."),
    ] {
        check(&format!("ringhold|serve|{flags}"), &["!error:", expected]);
    }
}

#[test]
fn user_lines_define_users_unless_they_repeat_the_password() {
    // The SHA-256 digest of `p`.
    let digest = "#148de9c5a7a44d19e56cd9ae1a554bf67847afb0c58f6e12fa29ac7ddfca9940";
    let all = "sanitize-payload|~*|&*|alldbs|+@all";
    for (flags, expected) in [
        (format!("--user|default|on|nopass|{all}"), &["!--user-lines"][..]),
        (format!("--requirepass|p|--user|default|on|{digest}|{all}"), &["!--user-lines", "pass=p"]),
        (format!("--requirepass|q|--user|default|on|{digest}|{all}"), &[digest, "!--requirepass"]),
        ("--requirepass|q|--user|default|on|nopass|+get".to_owned(), &["+get", "pass=q"]),
        ("--user|app|on|>p|~a:*".to_owned(), &[digest, "!>p", "user default on nopass"]),
    ] {
        check(&format!("ringhold|redis-server|{flags}"), expected);
    }
}

#[test]
fn port_0_closes_the_peer_port_unless_a_setting_expects_peers() {
    let line = "ringhold|redis-server|--port|0|--unixsocket|s";
    check(&format!("RINGHOLD_PEER=0.0.0.0:7381|{line}"), &["--no-peer-port"]);
    check(&format!("RINGHOLD_PEER=127.0.0.1:1|{line}"), &["!--no-peer-port"]);
    for flags in ["--peer|127.0.0.1:1", "--join|a:1", "--secret-file|s"] {
        check(&format!("{line}|{flags}"), &["!--no-peer-port", "!error"]);
    }
    let tls = "--tls-port|1|--tls-cert-file|c|--tls-key-file|k|--tls-auth-clients|no";
    check(&format!("{line}|{tls}"), &["--no-peer-port", "--http=none", "--resp-cluster=none"]);
}

#[test]
fn mounted_file_hides_neither_a_password_nor_saved_entries() {
    let folder = Folder::default();
    std::fs::create_dir_all(folder.join("redis/mounted-etc")).unwrap();
    let with = |text: &str, variable: &str, expected: &[&str]| {
        folder.write("redis/mounted-etc/overrides.conf", text);
        let root = folder.arg("");
        check(
            &format!("BITNAMI_ROOT_DIR={root}|{variable}|ringhold|redis-server|--dir|{root}"),
            expected,
        );
    };
    with("requirepass ''", "REDIS_PASSWORD=p", &["--requirepass=p ", "REDIS_PASSWORD is set"]);
    with("requirepass f", "REDIS_PASSWORD=p", &["--requirepass=f ", "ignoring REDIS_PASSWORD"]);
    with("requirepass f", "REDIS_OVERRIDES_FILE=missing", &["--requirepass=f "]);
    with("", "REDIS_EXTRA_FLAGS=--save ''", &["--write-log=all", "--snapshot-dir"]);
    with("save ''", "REDIS_AOF_ENABLED=no", &["!--snapshot-dir"]);
    folder.write("meta", "");
    with("save ''", "REDIS_AOF_ENABLED=no", &["--snapshot-dir", "has saved entries"]);
    with("", "REDIS_EXTRA_FLAGS=--save '' --appendonly no", &["!--snapshot-dir"]);
}

#[test]
fn mounted_files_override_variables_and_yield_to_flags() {
    let folder = Folder::default();
    std::fs::create_dir_all(folder.join("valkey/mounted-etc")).unwrap();
    folder
        .write("valkey/mounted-etc/overrides.conf", "requirepass own\nport 2\ntimeout 2\nsave ''");
    let image = format!(
        "BITNAMI_ROOT_DIR={}|REDIS_PORT_NUMBER=1|REDIS_EXTRA_FLAGS=--timeout 3|ringhold",
        folder.arg("")
    );
    let line = format!("{image}|redis-server");
    check(&line, &["=own ", ":2 ", "timeout=3", "--write-log=all", "--snapshot-dir"]);
    check(&format!("{line}|--appendonly|no"), &["!--write-log", "!--snapshot-dir"]);
    check(&format!("{image}|serve"), &["error", "overrides.conf"]);
    check(&format!("{image}|serve|--password-file|p"), &["!error", "overrides.conf"]);
    folder.write("valkey/mounted-etc/valkey.conf", "cluster-enabled yes");
    check(&line, &["error", "valkey.conf, line 1"]);
}
