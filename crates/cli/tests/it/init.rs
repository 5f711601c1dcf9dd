//! The files of `ringhold init`, and the defaults that commands take from a node's file.
//! `deploy/tests/init.py` deploys them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use ringhold::settings::ConfigFile;
use ringhold_testkit::Folder;
use ringhold_testkit::server::{Server, exe, ringhold};

fn run(folder: &Folder, line: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let mut command = Command::new(exe());
    command.args(line.split(' ')).env_clear().current_dir(folder.arg(".")).stdin(Stdio::null());
    let output = command.envs(variables.iter().copied()).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn init_protects_its_secrets_and_overwrites_nothing() {
    let folder = Folder::default();
    let path = |name: &str| folder.arg(&format!("ringhold-cluster/{name}"));
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    let mode = |name: &str| fs::metadata(path(name)).unwrap().permissions().mode() & 0o777;
    let (code, text) = run(&folder, "init 10.0.0.1 LocalHost fd00::3 --for data", &[]);
    assert!(code == Some(0) && text.contains(" [fd00::3]:ringhold-files"), "{text}");
    assert!(!text.contains(read("admin.password").trim()), "{text}");
    assert_eq!(
        ["", "10.0.0.1", "ca.key", "fd00__3/tls.key"].map(mode),
        [0o700, 0o700, 0o600, 0o600]
    );
    let secret = read("cluster.secret");
    assert!(secret.len() == 65 && secret != read("admin.password"));

    for (line, error) in [
        ("init 10.0.0.4 --for cache", "pass --add"),
        ("init --add 10.0.0.4 10.0.0.1", "already has 10.0.0.1"),
    ] {
        let (code, text) = run(&folder, line, &[]);
        assert!(code == Some(1) && text.contains(error), "{line}: {text}");
    }
    assert!(!fs::exists(path("10.0.0.4")).unwrap());
    assert_eq!(run(&folder, "init --add 10.0.0.4", &[]).0, Some(0));
    assert_eq!([read("cluster.secret"), read("10.0.0.4/cluster.secret")], [secret.as_str(); 2]);
    for (host, is_founder) in [("localhost", true), ("fd00__3", true), ("10.0.0.4", false)] {
        let file = config_of(&folder, host);
        assert_eq!(file.bootstrap_expect, is_founder.then_some(3), "{host}");
        let seeds = ["10.0.0.1:7381", "localhost:7381", "[fd00::3]:7381"];
        assert_eq!(file.join.unwrap()[..3], seeds);
        assert_eq!(file.maxmemory_policy.as_deref(), Some("noeviction"));
    }
}

fn config_of(folder: &Folder, host: &str) -> ConfigFile {
    ConfigFile::read(&folder.join(format!("ringhold-cluster/{host}/ringhold.toml"))).unwrap()
}

#[test]
fn only_a_new_cluster_is_told_to_set_a_password() {
    let folder = Folder::default();
    assert!(run(&folder, "init 10.0.0.1 --for data", &[]).1.contains("ringhold user set app"));
    let (code, text) = run(&folder, "init --add 10.0.0.2", &[]);
    assert!(code == Some(0) && text.contains("ringhold status"), "{text}");
    assert!(!text.contains("user set"), "{text}");
}

#[test]
fn first_host_of_a_grown_cluster_does_not_bootstrap_alone() {
    for lines in [
        &["init --add 10.0.0.2 10.0.0.3", "", "init --add 10.0.0.1"][..],
        &["", "init --add 10.0.0.1 10.0.0.2 10.0.0.3"],
    ] {
        let folder = Folder::default();
        for line in ["init 10.0.0.1 --for data"].iter().chain(lines) {
            if line.is_empty() {
                fs::remove_dir_all(folder.join("ringhold-cluster/10.0.0.1")).unwrap();
            } else {
                assert_eq!(run(&folder, line, &[]).0, Some(0), "{line}");
            }
        }
        let file = config_of(&folder, "10.0.0.1");
        assert_eq!(file.bootstrap_expect, Some(3), "{lines:?}");
        assert_eq!(file.join.unwrap(), ["10.0.0.1:7381", "10.0.0.2:7381", "10.0.0.3:7381"]);
    }
}

#[test]
fn added_host_takes_the_administrators_password_as_text() {
    let folder = Folder::default();
    run(&folder, "init 10.0.0.1 --for cache", &[]);
    let password = folder.write("ringhold-cluster/admin.password", "# new\none nopass three\n");
    assert_eq!(run(&folder, "init --add 10.0.0.2", &[]).0, Some(0));
    let node =
        Server::start("b", &["--acl-file", &folder.arg("ringhold-cluster/10.0.0.2/users.acl")]);
    let log_in = || {
        ringhold(&node, &["keys", "--user=admin", "--password-file", password.to_str().unwrap()])
    };
    assert_eq!(log_in(), (Some(0), String::new()));
    fs::write(&password, "one").unwrap();
    assert!(log_in().1.contains("Unauthorized"));
    fs::write(&password, "\n").unwrap();
    assert!(run(&folder, "init --add 10.0.0.3", &[]).1.contains("admin.password is empty"));
}

#[test]
fn added_host_gets_the_protections_of_the_others() {
    let folder = Folder::default();
    run(&folder, "init 10.0.0.1 10.0.0.2 --for cache", &[]);
    let path = folder.join("ringhold-cluster/10.0.0.2/ringhold.toml");
    let text = fs::read_to_string(&path).unwrap().replace("allkeys-lfu", "noeviction");
    fs::write(path, text + "disable-command = ['flushall']\ninsecure = true\nweight = 2.0")
        .unwrap();
    assert_eq!(run(&folder, "init --add 10.0.0.3", &[]).0, Some(0));
    let file = config_of(&folder, "10.0.0.3");
    assert_eq!(file.maxmemory_policy.unwrap(), "noeviction");
    assert_eq!(file.disable_command.unwrap(), ["flushall"]);
    assert_eq!((file.insecure, file.weight), (None, None));
}

#[test]
fn other_directories_get_an_override_of_the_unit() {
    let steps =
        |flags: &str| run(&Folder::default(), &format!("init ::1 --for data{flags}"), &[]).1;
    assert!(!steps("").contains("service.d"));
    let text = steps(" --config-dir /opt/etc --data-dir /mnt/data");
    for part in ["--config /opt/etc/ringhold.toml'", "BindPaths=/mnt/data", "daemon-reload"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn certificates_use_the_curve_that_all_clients_list() {
    let folder = Folder::default();
    run(&folder, "init 10.0.0.1 --for cache", &[]);
    for name in ["ca.key", "10.0.0.1/tls.key"] {
        let key = fs::read_to_string(folder.join(format!("ringhold-cluster/{name}"))).unwrap();
        // The object identifiers of an elliptic curve key and of P-256, in PKCS #8.
        assert!(key.contains("ByqGSM49AgEGCCqGSM49AwEH"), "{name}");
    }
}

#[test]
fn bad_input_writes_nothing() {
    let folder = Folder::default();
    for (line, code, error) in [
        ("init a b c", 1, "choose --for cache"),
        ("init a A --for cache", 1, "a is listed twice"),
        ("init a:7379 --for cache", 2, "without a port"),
        ("init ../a --for cache", 2, "an IP address or a DNS name"),
        ("init 10.0.0.256 --for cache", 2, "an IP address or a DNS name"),
        ("init 0.0.0.0 --for cache", 2, "a machine's address"),
        ("init a --for cache --data-dir data", 2, "an absolute path"),
        ("init a --for cache --data-dir /", 2, "below the root"),
        ("init a --for cache --dir .", 1, "choose a new --dir"),
        ("init --add a", 1, "give the --dir of the first"),
    ] {
        let (status, text) = run(&folder, line, &[]);
        assert!(status == Some(code) && text.contains(error), "{line}: {text}");
    }
    assert_eq!(fs::read_dir(folder.arg(".")).unwrap().count(), 0);
}

#[test]
fn commands_take_their_defaults_from_the_file_of_the_node() {
    let folder = Folder::default();
    let (password, file) = (folder.arg("password"), folder.arg("ringhold.toml"));
    fs::write(&password, "0123456789abcdef").unwrap();
    let node = Server::start("a", &["--password-file", &password]);
    fs::write(
        &file,
        format!("http = ['unix:/none', '{}']\npassword-file = '{password}'", node.http),
    )
    .unwrap();
    let variables = [("RINGHOLD_CONFIG", &*file)];
    assert_eq!(run(&folder, "set k value", &variables), (Some(0), String::new()));
    assert_eq!(run(&folder, "export dump.rdb", &variables).0, Some(0));
    // The password goes to no endpoint and no user that the file does not name.
    for line in [&format!("get k --endpoint {}", node.http), "get k --user default"] {
        let (code, text) = run(&folder, line, &variables);
        assert!(code == Some(1) && text.contains("Unauthorized"), "{line}: {text}");
    }
}

#[test]
fn probe_uses_neither_the_certificate_nor_the_announced_address() {
    let (folder, node) = (Folder::default(), Server::start("a", &[]));
    node.await_ready();
    let certificate = folder.write("certificate.pem", "");
    let text = format!(
        "http = ['{}']\nannounce-http = '127.0.0.1:1'\ntls-cert-file = '{}'",
        node.http,
        certificate.display()
    );
    folder.write("ringhold.toml", text);
    let variables = [("RINGHOLD_CONFIG", &*folder.arg("ringhold.toml"))];
    assert_eq!(run(&folder, "node ready", &variables), (Some(0), "ready\n".to_owned()));
}
