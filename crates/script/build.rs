//! Replaces two files of the Lua that `mlua-sys` builds with fixed ones (docs/design/scripts.md).

#[cfg(feature = "lua")]
fn main() -> lua::Result<()> {
    lua::build()
}

#[cfg(not(feature = "lua"))]
fn main() {}

#[cfg(feature = "lua")]
mod lua {
    use std::path::{Path, PathBuf};
    use std::process::Command;
    use std::{env, fs};

    pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

    /// Each fix is a file, an expression that occurs in it once, and its replacement.
    const FIXES: [[&str; 3]; 2] = [
        // The stride of the string hash. Strings that differ only in skipped bytes would collide.
        ["lstring.c", "(l>>5)+1", "1"],
        // The bounds check of an array index, which overflows for `INT_MIN` (CVE-2025-46817).
        ["ltable.c", "cast(unsigned int, key-1)", "cast(unsigned int, key)-1u"],
    ];

    pub(crate) fn build() -> Result<()> {
        if let Some(probe_dir) = env::args_os().nth(1) {
            let mut probe = lua_src::Build::new();
            return probe.out_dir(probe_dir).opt_level("0").try_build(lua_src::Lua51).map(drop);
        }
        println!("cargo::rerun-if-changed=build.rs");
        let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo did not set OUT_DIR")?);
        let source_dir = find_sources(&out_dir.join("probe"))?;
        let mut build = cc::Build::new();
        // With these objects linked first and in full, the linker never needs the originals.
        build.link_lib_modifier("+whole-archive");
        for [name, old, new] in FIXES {
            let text = fs::read_to_string(source_dir.join(name))?;
            if text.matches(old).count() != 1 {
                return Err(format!("{name} of lua-src has changed: build with --locked").into());
            }
            fs::write(out_dir.join(name), text.replace(old, new))?;
            build.file(out_dir.join(name));
        }
        if env::var_os("CARGO_CFG_UNIX").is_some() {
            build.define("LUA_USE_POSIX", None);
        }
        if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
            build.define("LUA_USE_APICHECK", None);
        }
        Ok(build.warnings(false).include(source_dir).try_compile("ringhold_lua")?)
    }

    /// Returns the directory of the Lua sources. `lua-src` does not reveal it, so a child process
    /// builds them unchanged with `-MD`, which makes the compiler list the files that it reads.
    fn find_sources(probe_dir: &Path) -> Result<PathBuf> {
        let mut flags = env::var_os("CFLAGS").unwrap_or_default();
        flags.push(" -MD");
        // An earlier build may have listed the sources in another place.
        drop(fs::remove_dir_all(probe_dir));
        let probe =
            Command::new(env::current_exe()?).arg(probe_dir).env("CFLAGS", flags).output()?;
        let lists = files_in(&probe_dir.join("lib"), "d").unwrap_or_default();
        let found = lists.iter().find_map(|list| {
            let rule = fs::read_to_string(list).ok()?.replace("\\\n", "");
            let (dir, _) = rule.split_once(": ")?.1.split_once("lstring.c")?;
            Some(dir.trim_start().replace("\\ ", " ").replace("\\#", "#").replace("$$", "$").into())
        });
        found.ok_or_else(|| {
            let cause = String::from_utf8_lossy(&probe.stderr);
            format!("cannot compile Lua: install gcc or clang, or disable `scripts`. {cause}")
                .into()
        })
    }

    /// Returns the files with this extension.
    fn files_in(dir: &Path, extension: &str) -> Result<Vec<PathBuf>> {
        let mut paths: Vec<_> =
            fs::read_dir(dir)?.map(|it| Ok(it?.path())).collect::<Result<_>>()?;
        paths.retain(|path| path.extension().is_some_and(|it| it == extension));
        Ok(paths)
    }
}
