//! Tests client-side sharding over independent servers.

use std::collections::BTreeMap;

use ringhold::client::{HashFunc, Servers};
use ringhold::{Client, ClientError, Node};
use ringhold_testkit::embedded::run;

use crate::client::addresses;
use crate::start;

#[test]
fn server_list_maps_each_key_to_one_server() {
    let nodes = [start(), start(), start()];
    let addresses = addresses(&nodes);
    run(async {
        let mut direct = BTreeMap::new();
        for (address, node) in addresses.iter().zip(&nodes) {
            direct.insert(address, node.client());
        }
        for hash_func in [HashFunc::Ketama, HashFunc::Jump, HashFunc::Rendezvous] {
            let mut servers = Servers::new(hash_func, Client::builder());
            assert_eq!(servers.server_for_key("k"), None);
            for address in &addresses {
                servers.add_server(address)?;
                servers.add_server(address)?;
            }
            assert_eq!(servers.servers(), addresses);
            let keys: Vec<String> = (0..60).map(|number| format!("k{number}")).collect();
            let place =
                |servers: &Servers, key: &String| servers.server_for_key(key).map(str::to_owned);
            for key in &keys {
                servers.at(key).set(key, "v").await?;
                let at = place(&servers, key).expect("the server list is not empty");
                let has = direct[&at].get(key).await?;
                assert!(has.is_some());
            }
            let before: Vec<_> = keys.iter().map(|key| place(&servers, key)).collect();
            assert!(servers.remove_server(&addresses[2]) && !servers.remove_server(&addresses[2]));
            for (key, before) in keys.iter().zip(before) {
                let is_gone = before.as_ref() == Some(&addresses[2]);
                assert!(
                    is_gone || place(&servers, key) == before,
                    "only the removed server's keys move"
                );
            }
        }
        Ok::<(), ClientError>(())
    })
    .expect("no request fails");
    nodes.into_iter().for_each(Node::stop);
}
