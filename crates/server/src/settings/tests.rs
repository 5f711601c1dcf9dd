//! Tests of settings parsing and validation.

use super::{ByteCount, ConfigFile, ListenAddress, NodeRole, Settings};

fn settings() -> Settings {
    Settings::defaults(1 << 30, 2, "host")
}

#[test]
fn the_defaults_are_valid_and_use_half_of_the_memory() {
    let defaults = settings();
    assert_eq!(defaults.check(), Ok(()));
    assert_eq!(defaults.memory, 512 << 20);
    assert_eq!(defaults.value_len_max_effective(), 8 << 20);
}

#[test]
fn byte_counts_parse_with_common_units() {
    for (text, bytes) in [
        ("1GiB", Some(1 << 30)),
        ("512mb", Some(512 << 20)),
        ("64 KiB", Some(65536)),
        ("1.5GiB", Some(3 << 29)),
        ("7", Some(7)),
    ] {
        assert_eq!(text.parse().ok().map(|ByteCount(n)| n), bytes, "{text}");
    }
    for (text, cause) in [
        ("", "such as 512MiB"),
        ("GiB", "such as 512MiB"),
        ("-1", "negative"),
        ("1XB", "use B, KiB"),
        ("99999999999TiB", "too large"),
    ] {
        let error = text.parse::<ByteCount>().expect_err(text);
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(ByteCount(1 << 30).to_string(), "1GiB");
    assert_eq!(ByteCount(1000).to_string(), "1000");
}

#[test]
fn addresses_are_ipv4_ipv6_names_and_paths() {
    for text in ["127.0.0.1:1", "[::1]:7380", "unix:/run/x.sock"] {
        assert_eq!(text.parse::<ListenAddress>().expect(text).to_string(), text);
    }
    for text in ["", "7380", "unix:", "host:port"] {
        assert!(text.parse::<ListenAddress>().is_err(), "{text}");
    }
}

#[test]
fn duplicate_listen_address_is_rejected() {
    let mut twice = settings();
    twice.resp.push(twice.http[0].clone());
    let error = twice.check().expect_err("the address is used twice").to_string();
    assert!(error.contains("127.0.0.1:7380 is already used by `http`"), "{error}");
    // Port 0 may repeat, because each listener gets its own port.
    twice.http = vec![ListenAddress::loopback(0); 2];
    assert_eq!(twice.check(), Ok(()));
}

#[test]
fn an_address_beyond_loopback_needs_a_password_or_insecure() {
    let mut exposed = settings();
    exposed.http = vec!["0.0.0.0:0".parse().expect("an address")];
    let error = exposed.check().expect_err("the address is exposed");
    assert!(error.to_string().contains("--password-file"), "{error}");
    exposed.is_insecure = true;
    assert_eq!(exposed.check(), Ok(()));
}

#[test]
fn witness_and_standby_are_mutually_exclusive() {
    let mut both = settings();
    (both.duty, both.is_standby, both.join) = (NodeRole::Witness, true, vec!["other:1".to_owned()]);
    assert_eq!(both.check().expect_err("a witness cannot be a standby").setting, "standby");
    both.is_standby = false;
    assert_eq!(both.check(), Ok(()));
}

#[test]
fn max_connections_must_be_positive() {
    let mut closed = settings();
    closed.connections_max = 0;
    let error = closed.check().expect_err("no client could connect").to_string();
    assert_eq!(error, "max-connections: must be at least 1");
    closed.connections_max = 1;
    assert_eq!(closed.check(), Ok(()));
}

#[test]
fn max_value_is_limited_to_an_eighth_of_the_memory() {
    let mut limited = settings();
    limited.value_len_max =
        Some(usize::try_from(limited.memory / 8).expect("the limit fits a usize"));
    assert_eq!(limited.check(), Ok(()));
    limited.value_len_max = limited.value_len_max.map(|max| max + 1);
    assert_eq!(limited.check().expect_err("too large").setting, "max-value");
}

#[test]
fn file_errors_name_the_line_key_and_valid_values() {
    let folder = ringhold_testkit::Folder::default();
    let path = folder.join("settings.toml");
    let name = path.display().to_string();
    for (line, valid) in [
        ("memroy = \"1GiB\"", "`memory`"),
        ("memory = \"much\"", "invalid size `much`: expected a size such as 512MiB"),
        ("max-value = \"1XB\"", "invalid size `1XB`: unknown unit: use B, KiB"),
        ("resp = [\"nowhere\"]", "expected ADDRESS:PORT"),
        ("resp = [7379]", "invalid value [7379]: expected a quoted string or a list of strings"),
        ("resp = 7379", "expected a quoted string or a list of strings"),
        ("peer = 7381", "expected a quoted address, such as \"127.0.0.1:7381\""),
        ("node = 1", "invalid value 1: expected a quoted string"),
        ("data-dir = true", "invalid value true: expected a quoted string"),
        ("memory = 0.5", "expected a size such as \"512MiB\", or a number of bytes"),
        ("max-in-flight = -1", "invalid size `-1`: the value must not be negative"),
        ("bootstrap = \"yes\"", "invalid value \"yes\": expected true or false"),
        ("weight = \"2\"", "expected a number, such as 1 or 0.5"),
        ("threads = \"two\"", "invalid value \"two\": expected an integer"),
        ("idle-timeout = -1", "invalid value -1: expected a duration in whole seconds"),
        ("replicas = 300", "must be between 1 and 8, got 300"),
        ("memory =", "line 2"),
    ] {
        std::fs::write(&path, format!("insecure = true\n{line}\n")).expect("the file is writable");
        let text = ConfigFile::read(&path).expect_err(line).to_string();
        for part in [name.as_str(), "line 2", line, valid] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }
    std::fs::write(&path, "memory = \"64MiB\"\nhttp = [\"127.0.0.1:1\"]")
        .expect("the file is writable");
    let file = ConfigFile::read(&path).expect("the file is valid");
    assert_eq!((file.memory, file.http.map(|all| all.len())), (Some(ByteCount(64 << 20)), Some(1)));
    std::fs::write(&path, "memory = 1073741824\nweight = 2").expect("the file is writable");
    let file = ConfigFile::read(&path).expect("a number of bytes is a valid size");
    assert_eq!((file.memory, file.weight), (Some(ByteCount(1 << 30)), Some(2.0)));
    std::fs::remove_file(&path).expect("the file exists");
    let text = ConfigFile::read(&path).expect_err("the file was removed").to_string();
    assert!(text.contains(&name) && text.contains("cannot read"), "{text}");
}

#[test]
fn announced_address_must_be_one_to_connect_to() {
    let check = |address: &str| {
        let mut client = settings();
        client.announce_resp = Some(address.to_owned());
        client.check().map_err(|error| error.reason)
    };
    for valid in ["cache_1.example:1", "10.0.0.1:1", "[fd00::1]:1", "127.0.0.1:1"] {
        assert_eq!(check(valid), Ok(()));
    }
    for wildcard in ["0.0.0.0:1", "[::]:1", "[::ffff:0.0.0.0]:1"] {
        assert!(check(wildcard).expect_err(wildcard).contains("wildcard"));
    }
    for invalid in [":1", "0:1", "a", "a:0", "fd00::1:1", "a b:1", "a\r\n:1", "http://a:1"] {
        assert!(check(invalid).expect_err(invalid).contains("HOST:PORT"));
    }
}

#[test]
fn announced_peer_address_accepts_what_releases_have_accepted() {
    let check =
        |address: &str| Settings { announce_peer: Some(address.to_owned()), ..settings() }.check();
    assert_eq!(["0.0.0.0:1", "[fe80::1%lo]:1"].map(check), [Ok(()), Ok(())]);
    assert!(check("a:0").is_err());
}

#[test]
fn announced_address_needs_its_listener() {
    let mut config = settings();
    config.announce_resp_cluster = Some("cache:1".to_owned());
    config.resp_cluster.clear();
    let error = config.check().expect_err("nothing listens").to_string();
    assert!(error.starts_with("announce-resp-cluster: `resp-cluster` has no address"), "{error}");
}

#[test]
fn server_names_may_have_a_port_or_a_scheme() {
    let mut config = settings();
    config.server_names =
        ["a.example", "b.example:7380", "https://c.example/"].map(Into::into).into();
    assert_eq!(config.host_names(), ["a.example", "b.example", "c.example"]);
}
