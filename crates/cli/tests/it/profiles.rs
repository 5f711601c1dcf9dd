//! Client profiles, and their precedence over variables.

use std::fs;
use std::process::Command;

use ringhold_testkit::server::{Server, exe};
use ringhold_testkit::{Folder, free_address};

/// A home directory with a file of profiles and a password file beside it.
struct Home(Folder);

impl Home {
    fn new() -> Self {
        let folder = Folder::default();
        fs::create_dir_all(folder.arg(".config/ringhold")).unwrap();
        fs::write(folder.arg(".config/ringhold/password"), "0123456789abcdef").unwrap();
        Self(folder)
    }

    fn write(&self, profiles: &str) {
        fs::write(self.0.arg(".config/ringhold/profiles.toml"), profiles).unwrap();
    }

    fn run(&self, line: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
        let mut command = Command::new(exe());
        command.args(line.split(' ')).env_clear().env("HOME", self.0.arg("."));
        let output = command.envs(variables.iter().copied()).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }
}

#[test]
fn profile_overrides_variables_and_yields_to_flags() {
    let (home, down) = (Home::new(), free_address());
    let node = Server::start("a", &["--password-file", &home.0.arg(".config/ringhold/password")]);
    home.write(&format!("[prod]\nendpoint = '{down},{}'\npassword-file = 'password'", node.http));
    assert_eq!(home.run("set k value --profile prod", &[]), (Some(0), String::new()));
    let found = (Some(0), "value".to_owned());
    assert_eq!(home.run("get k", &[("RINGHOLD_PROFILE", "prod")]), found);
    let leftovers = [("RINGHOLD_ENDPOINT", &*down), ("RINGHOLD_USER", "other")];
    assert_eq!(home.run("get k --profile prod", &leftovers), found);
    assert_eq!(home.run("node list --profile prod", &[]).0, Some(0));
    assert_eq!(home.run(&format!("export {} --profile prod", home.0.arg("rdb")), &[]).0, Some(0));
    assert_eq!(home.run(&format!("get k --profile prod --endpoint {down}"), &[]).0, Some(1));

    let (code, text) = home.run("get k", &[("RINGHOLD_PROFILE", "prod"), leftovers[0]]);
    assert!(code == Some(2) && text.contains("unset one"), "{text}");
    let (code, text) = home.run("get k --profile prod --profiles-file missing", &[]);
    assert!(code == Some(2) && text.contains("in missing: cannot read"), "{text}");
}

#[test]
fn invalid_profile_is_explained_without_its_values() {
    let home = Home::new();
    for (profiles, error) in [
        ("[test]\n[dev]", "use one of [dev, test]"),
        ("[prod]\nuser = 'ops'", "has no endpoint"),
        ("[prod]\npassword = 'secret'", "unknown key \"password\": use endpoint,"),
        ("[prod]\nendpoint = 7380", "must be a string"),
        ("[prod]\nendpoint = 'localhost:1'\ncert-file = 'c'", "set both"),
        ("[prod]\nendpoint = redis://:secret@localhost:1", "line 2"),
    ] {
        home.write(profiles);
        let (code, text) = home.run("status --profile prod", &[]);
        assert!(code == Some(2) && text.contains(error) && !text.contains("secret"), "{text}");
    }
}
