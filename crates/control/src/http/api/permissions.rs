//! `GET /v1/permissions`: what the sender may do, so that a user interface offers nothing else.

use ringhold_node::auth::{KeyAccess, Permission, Target};
use ringhold_node::authorize::http::Principal;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_wire::resp::table::CommandId;

use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::routes::{Call, Reply, json_reply};
use ringhold_client::bodies::Permissions;

pub(crate) async fn permissions(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, .. } = call;
    let (Principal { user, is_on_admin_listener, .. }, node) =
        (principal(parts), &state.shared.node);
    let key = query.bytes("key");
    if key.is_some_and(|key| key.len() > KEY_LEN_MAX) {
        let detail = format!("a key has at most {KEY_LEN_MAX} bytes");
        return Err(Problem::bad_parameter(&detail));
    }
    let mut usable = node.namespaces.all();
    usable.retain(|it| user.may_use(it.id));
    let wanted = query.text("ns").map(|name| node.namespaces.unaliased(name));
    let chosen = usable.iter().find(|it| wanted.is_none_or(|name| it.name == name));
    if wanted.is_some() && chosen.is_none() {
        let detail = "the namespace does not exist, or the user has no access to it: omit ns \
             to list those that it may use";
        return Err(Problem::new(404, "no-such-namespace", detail));
    }
    let id = chosen.map_or(NamespaceId::DEFAULT, |it| it.id);
    let commands = user.allowed_commands(id, key);
    let commands = commands.filter(|row| !node.disabled_commands.has(row.id));
    let allows = |permission, target| user.check(permission, target).is_ok();
    let all_keys = Target::AllKeys(id, KeyAccess::Inspect);
    Ok(json_reply(&Permissions {
        user: user.name().to_owned(),
        namespaces: usable.iter().map(|it| it.name.clone()).collect(),
        namespace: chosen.map(|it| it.name.clone()),
        commands: commands.map(|row| row.name.to_owned()).collect(),
        may_manage: allows(Permission::Manage, Target::Nothing),
        may_measure_memory: allows(Permission::of(CommandId::Memory, b"usage"), all_keys)
            && allows(Permission::of(CommandId::Scan, b""), Target::Namespace(id)),
        needs_admin_listener: node.users.has_admin_listener && !is_on_admin_listener,
    }))
}
