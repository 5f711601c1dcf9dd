//! Tests of client URLs.

use super::Url;

/// Returns the address, user, password and database, or the error.
fn describe(text: &str) -> String {
    let url = match Url::parse(text) {
        Ok(url) => url,
        Err(error) => return format!("{}: {}", error.node, error.why),
    };
    let (mut user, mut password) = (None, None);
    url.apply_login(&mut user, &mut password);
    let parts = [user, password, url.database.map(|it| it.to_string())];
    format!("{} {}", url.with_port(1), parts.map(|it| it.unwrap_or_else(|| "-".into())).join(" "))
}

#[test]
fn urls_are_read_as_services_write_them() {
    for (text, expected) in [
        ("host:7380/prefix/", "host:7380/prefix - - -"),
        ("valkey://[::1]/3", "[::1]:1 - - 3"),
        ("redis://:p%40ss@host:6379/0", "host:6379 - p@ss 0"),
        ("rediss://default:a/b?c@d@host", "host:1 default a/b?c@d -"),
        ("redis://secret@host", "host:1 - secret -"),
        ("redis://host?db=2&password=a@b", "host:1 - a@b 2"),
        ("unix:///run/redis@1/socket?db=4", "unix:/run/redis@1/socket - - 4"),
        ("unix://u:p@/run/a%20b", "unix:/run/a b u p -"),
        ("unix:/run/socket", "unix:/run/socket - - -"),
    ] {
        assert_eq!(describe(text), expected);
    }
}

#[test]
fn errors_name_the_remedy_and_repeat_no_password() {
    for (text, expected) in [
        ("ftp://:secret@host", "unsupported scheme"),
        ("redis://:secret@host/x", "must be a number"),
        ("redis://host?password=secret&ssl=1", "keep only db"),
        ("redis://:secret", "%2C"),
    ] {
        let error = describe(text);
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
}
