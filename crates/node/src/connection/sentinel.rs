//! The commands of a listener that is only for Sentinel clients.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_wire::resp::table::{CommandId, Flags};

use crate::auth::{Permission, Target, User};

/// Checks a command. None of them reaches data, so one permission covers them all.
pub(super) fn check(id: CommandId, args: Args<'_>, user: &User) -> Result<(), Failure> {
    use CommandId as C;
    if id.command().flags.has(Flags::NO_AUTH) {
        return Ok(());
    }
    let is_served = matches!(id, C::Sentinel | C::Ping | C::Echo | C::Info | C::Role | C::Command)
        || matches!(id, C::Subscribe | C::Unsubscribe | C::PSubscribe | C::PUnsubscribe)
        || id == C::Client
            && ["getname", "id", "setinfo", "setname"].iter().any(|it| args.is(1, it));
    if !is_served {
        let name = id.resolve(args.get(1)).name;
        return Err(Failure::owned(format!(
            "ERR unknown command '{name}' on the Sentinel port: send it to the --resp port"
        )));
    }
    user.check(Permission::of(C::Sentinel, b"get-master-addr-by-name"), Target::Nothing)
        .map_err(|_| Failure::text("NOPERM the Sentinel port needs the permission +sentinel"))
}
