//! TLS for clients, the limits on unauthenticated connections, and the administration listener.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd as _;

use ringhold::Node;
use ringhold::client::{ClientBuilder, TlsOptions};
use ringhold::settings::{IoUring, ListenAddress, Safeguard, Settings};
use ringhold_host::tls::{Connector, Transport};
use ringhold_testkit::embedded::run;
use ringhold_testkit::{Client, DEADLINE, Folder, eventually, free_address, loopback, send};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::authority::Authority;
use crate::{settings, start, start_with_password, tcp};

const LIVEZ: &str = "GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n";

/// A directory with certificates, each as `NAME.pem` and `NAME.key`.
struct Certificates(Folder);

impl Certificates {
    fn new() -> Self {
        let (folder, ip) = (Folder::default(), loopback().to_string());
        let [ca, other] = ["ca.pem", "other-ca.pem"].map(|name| Authority::new(&folder.join(name)));
        for (name, authority, year) in [
            ("node", &ca, 2999),
            ("renewed", &ca, 2999),
            ("client", &ca, 2999),
            ("expired", &ca, 2020),
            ("stranger", &other, 2999),
        ] {
            authority.issue(&folder.join(format!("{name}.pem")), &["cache.test", &ip], year);
        }
        Self(folder)
    }

    fn config(&self) -> Settings {
        let mut config = settings();
        config.threads = 1;
        config.tls_cert_file = Some(self.0.join("node.pem"));
        config.tls_key_file = Some(self.0.join("node.key"));
        config
    }

    fn options(&self) -> TlsOptions {
        TlsOptions::default().ca_file(self.0.join("ca.pem"))
    }

    fn connect(&self, address: &ListenAddress) -> Transport<TcpStream> {
        let socket = Client::connect(address).stream;
        let connector = Connector::new(&self.options()).expect("the CA file is valid");
        let mut stream = connector.wrap(socket, &address.to_string()).expect("the host is valid");
        stream.handshake().expect("the handshake succeeds");
        stream
    }
}

#[track_caller]
fn check(stream: &mut Transport<TcpStream>, request: &str, reply: &str) {
    stream.write_all(request.as_bytes()).expect("the write succeeds");
    let mut read = vec![0; reply.len()];
    stream.read_exact(&mut read).expect("the node replies");
    assert!(read == reply.as_bytes(), "{:.200}", String::from_utf8_lossy(&read));
}

#[track_caller]
fn await_close(client: &mut Client) {
    client
        .stream
        .set_read_timeout(Some(ringhold_testkit::IDLE_DEADLINE))
        .expect("the timeout is valid");
    let read = client.stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert!(matches!(read, Ok(_) | Err(ErrorKind::ConnectionReset)), "{read:?}");
}

#[test]
fn long_replies_reach_clients_that_read_late() {
    let files = Certificates::new();
    for (io_uring, len, count) in
        [(IoUring::Used, 3_000, 2_000), (IoUring::Used, 300_000, 20), (IoUring::Unused, 9_000, 600)]
    {
        let mut config = files.config();
        config.io_uring = io_uring;
        let node = Node::start(&config).unwrap();
        let bulk = format!("${len}\r\n{}\r\n", "0123456789".repeat(len / 10));
        let mut streams = [node.resp(), node.resp_cluster()].map(|it| files.connect(&it[0]));
        check(&mut streams[0], &format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n{bulk}"), "+OK\r\n");
        for _ in 0..count {
            streams.iter_mut().for_each(|it| it.write_all(b"GET k\r\n").unwrap());
        }
        for stream in &mut streams {
            check(stream, "QUIT\r\n", &(bulk.repeat(count) + "+OK\r\n"));
            assert_eq!(stream.read(&mut [0]).unwrap(), 0);
        }
    }
}

#[test]
fn optional_tls_serves_both_kinds_of_client_on_each_port() {
    let files = Certificates::new();
    for io_uring in [IoUring::Used, IoUring::Unused] {
        let mut config = files.config();
        (config.io_uring, config.allow_without) = (io_uring, vec![Safeguard::Tls]);
        let node = Node::start(&config).unwrap();
        let bulk = format!("$300000\r\n{}\r\n", "0123456789".repeat(30_000));
        let mut plain = Client::connect(&node.resp()[0]);
        plain.check(&format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n{bulk}"), "+OK\r\n");
        check(&mut files.connect(&node.resp()[0]), "GET k\r\n", &bulk);
        plain.send("GET k\r\nPING\r\n".repeat(40) + "QUIT\r\n");
        assert!(plain.rest() == format!("{bulk}+PONG\r\n").repeat(40) + "+OK\r\n");
        check(&mut files.connect(&node.http()[0]), LIVEZ, "HTTP/1.1 200");
        let mut http = Client::connect(&node.http()[0]);
        assert_eq!(send(&mut http, "GET /v1/keys/k", "", "").2.len(), 300_000);
        let metrics = send(&mut http, "GET /metrics", "", "").2;
        assert!(metrics.contains("ringhold_plain_text_received_bytes_total 30"), "{metrics}");
    }
}

#[test]
fn memcached_clients_use_tls_and_the_connection_limit() {
    let files = Certificates::new();
    let mut config = files.config();
    (config.memcached, config.connections_max) = (config.resp.clone(), 1);
    let node = Node::start(&config).unwrap();
    let mut first = files.connect(&node.memcached()[0]);
    check(&mut first, "ms k 1\r\nv\r\nmg k v\r\n", "HD\r\nVA 1\r\nv\r\n");
    check(&mut files.connect(&node.memcached()[0]), "mn\r\n", "SERVER_ERROR too many open");
}

#[test]
fn client_discovers_a_cluster_over_tls_as_a_named_user() {
    let files = Certificates::new();
    let mut config = files.config();
    std::fs::write(files.0.join("acl"), "user default off\nuser app on >hidden ~* +@all\n")
        .unwrap();
    config.acl_file = Some(files.0.join("acl"));
    ringhold_testkit::embedded::add_secret(&mut config);
    let first = Node::start(&config).unwrap();
    config.node = "second".into();
    config.join = vec![first.peer().to_string()];
    let second = Node::start(&config).unwrap();
    let builder = ClientBuilder::default().tls(&files.options()).timeout(DEADLINE);
    let builder = builder.user("app").password("hidden");
    for url in [format!("https://{}", first.http()[0]), format!("rediss://{}", second.resp()[0])] {
        run(async {
            let client = builder.clone().connect([&url]).await.unwrap();
            assert!(!format!("{builder:?} {client:?}").contains("hidden"));
            let value = url.repeat(5_000);
            for key in ["a", "b", "c", "d"] {
                client.set(key, &value).await.unwrap();
                assert!(client.get(key).await.unwrap().unwrap() == value);
            }
            assert!(builder.clone().user("other").connect([&url]).await.is_err());
        });
    }
}

#[test]
#[expect(deprecated, reason = "the node uses this provider")]
fn p384_is_used_only_with_a_client_that_offers_nothing_cheaper() {
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
    use rustls::crypto::{CryptoProvider, ring};
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject as _;

    let certificates = Certificates::new();
    let node = Node::start(&certificates.config()).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificates.0.join("ca.pem")).unwrap()).unwrap();
    for groups in [&[X25519, SECP256R1, SECP384R1][..], &[SECP256R1, SECP384R1], &[SECP384R1]] {
        let provider = CryptoProvider { kx_groups: groups.to_vec(), ..ring::default_provider() };
        let config = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let name = "cache.test".try_into().unwrap();
        let mut client = rustls::ClientConnection::new(config.into(), name).unwrap();
        client.complete_io(&mut Client::connect(&node.resp()[0]).stream).unwrap();
        assert_eq!(client.negotiated_key_exchange_group().unwrap().name(), groups[0].name());
    }
}

#[test]
fn failed_handshake_names_its_cause() {
    let files = Certificates::new();
    let mut config = files.config();
    config.tls_client_ca_file = Some(files.0.join("ca.pem"));
    let (node, plain) = (Node::start(&config).unwrap(), start());
    let https = format!("https://{}", node.http()[0]);
    let with = |name| {
        files
            .options()
            .identity(files.0.join(format!("{name}.pem")), files.0.join(format!("{name}.key")))
    };
    let pinning = |name: &str| with("client").ca_file(files.0.join(name));
    for (url, options, cause) in [
        (&https, with("client").server_name("cache.test"), "connected"),
        (&https, with("client").server_name("other.test"), "for another host"),
        (&https, with("client").ca_file(files.0.join("other-ca.pem")), "trusted authority"),
        (&https, pinning("node.pem"), "connected"),
        (&https, pinning("node.pem").server_name("other.test"), "for another host"),
        (&https, pinning("renewed.pem"), "trusted authority"),
        (&https, with("expired"), "has expired"),
        (&https, with("stranger"), "does not trust"),
        (&https, with("missing"), "cannot read"),
        (&https, files.options(), "requires a client certificate"),
        (&format!("https://{}", plain.http()[0]), files.options(), "plain text"),
        (&format!("rediss://{}", plain.resp()[0]), files.options(), "plain text"),
    ] {
        let outcome = run(ClientBuilder::default().tls(&options).connect([url]));
        let message = outcome.map_or_else(|error| error.to_string(), |_| "connected".into());
        assert!(message.contains(cause), "{cause}: {message}");
    }
}

#[test]
fn bad_certificate_prevents_a_start_and_is_not_reloaded() {
    let files = Certificates::new();
    let node = Node::start(&files.config()).unwrap();
    for (file, cause) in
        [("expired.pem", "has expired"), ("stranger.pem", "does not match"), ("node.key", "PEM")]
    {
        std::fs::copy(files.0.join(file), files.0.join("node.pem")).unwrap();
        for error in [node.reload_tls().unwrap_err(), Node::start(&files.config()).unwrap_err()] {
            assert!(error.to_string().contains(cause), "{error}");
        }
        check(&mut files.connect(&node.resp()[0]), "PING\r\n", "+PONG\r\n");
    }
}

#[test]
fn metrics_show_when_the_certificates_in_use_expire() {
    let files = Certificates::new();
    let mut config = files.config();
    config.peer_tls_cert_file = Some(files.0.join("client.pem"));
    config.peer_tls_key_file = Some(files.0.join("client.key"));
    config.peer_tls_ca_file = Some(files.0.join("ca.pem"));
    let node = Node::start(&config).unwrap();
    let has_expiry = |purpose: &str, seconds: u64| {
        let (mut stream, mut text) = (files.connect(&node.http()[0]), String::new());
        let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        drop(stream.read_to_string(&mut text));
        text.contains(&format!("expiry_timestamp_seconds{{use=\"{purpose}\"}} {seconds}\n"))
    };
    let (year_2999, year_2100) = (32_472_144_000, 4_102_444_800);
    assert!(has_expiry("client", year_2999) && has_expiry("peer", year_2999));
    let authority = Authority::new(&files.0.join("ca.pem"));
    authority.issue(&files.0.join("node.pem"), &[&loopback().to_string()], 2100);
    node.reload_tls().unwrap();
    assert!(has_expiry("client", year_2100) && has_expiry("peer", year_2999));
}

#[test]
fn stalled_handshakes_do_not_lock_out_clients() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let files = Certificates::new();
    for connections_max in [100, 10_000] {
        let mut config = files.config();
        config.connections_max = connections_max;
        let node = Node::start(&config).unwrap();
        let mut earlier = files.connect(&node.resp()[0]);
        check(&mut earlier, "PING\r\n", "+PONG\r\n");
        let stall = |_| {
            let mut client = Client::connect(&node.resp()[0]);
            client.send([22, 3, 1]);
            client
        };
        let mut stalled: Vec<_> = (0..1100).map(stall).collect();
        check(&mut files.connect(&node.resp()[0]), "PING\r\n", "+PONG\r\n");
        check(&mut earlier, "PING\r\n", "+PONG\r\n");
        // The oldest was closed before the newest was served, without waiting for a timeout.
        stalled[0].stream.set_nonblocking(true).unwrap();
        await_close(&mut stalled[0]);
    }
}

#[test]
fn unauthenticated_connections_time_out_on_both_planes() {
    let mut settings = settings();
    settings.connections_max = 2;
    let node = start_with_password(settings);
    let mut good = Client::connect(&node.resp()[0]);
    good.check("AUTH secret\r\n", "+OK\r\n");
    for (address, request) in [(node.resp(), "PING\r\n"), (node.http(), LIVEZ)] {
        good.await_info("ringhold_connections:1");
        let mut client = Client::connect(&address[0]);
        client.send(request);
        await_close(&mut client);
    }
    good.check("PING\r\n", "+PONG\r\n");
}

#[test]
fn long_unauthenticated_heads_are_limited_but_valid_uploads_are_not() {
    let node = start_with_password(Settings { threads: 1, ..settings() });
    let begin = |start: &str| {
        let mut client = Client::connect(&node.http()[0]);
        client.send(start.to_owned() + &"x".repeat(9_999));
        client
    };
    let mut upload = begin(
        "PUT /v1/keys/k HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer secret\r\n\
         content-length: 10000\r\n\r\n",
    );
    let mut heads = ["GET /v1/keys/"; 17].map(begin);
    await_close(&mut heads[0]);
    upload.check("x", "HTTP/1.1 20");
    heads[1].check(" HTTP/1.1\r\nhost: localhost\r\n\r\n", "HTTP/1.1 401");
}

#[test]
fn probes_and_administration_work_over_tls_at_the_connection_limit() {
    let files = Certificates::new();
    let mut config = files.config();
    config.connections_max = 1;
    config.admin = config.http.clone();
    let node = Node::start(&config).unwrap();
    let mut only = files.connect(&node.resp()[0]);
    check(&mut only, "PING\r\n", "+PONG\r\n");
    check(&mut files.connect(&node.resp()[0]), "PING\r\n", "-ERR max number of clients");
    check(&mut files.connect(&node.http()[0]), LIVEZ, "HTTP/1.1 200");
    check(&mut files.connect(&node.admin()[0]), &LIVEZ.replace("livez", "v1/ns"), "HTTP/1.1 200");
}

#[test]
fn node_without_a_cluster_answers_probes_over_tls() {
    let files = Certificates::new();
    let mut config = files.config();
    let [http, seed]: [ListenAddress; 2] = [(); 2].map(|()| free_address().parse().unwrap());
    config.http = vec![http.clone()];
    config.node = "waiting".into();
    config.join = vec![seed.to_string()];
    let starting = std::thread::Builder::new().spawn(move || Node::start(&config)).unwrap();
    let connector = Connector::new(&files.options()).unwrap();
    let probe = || {
        let mut stream = connector.wrap(TcpStream::connect(tcp(&http))?, "cache.test:1")?;
        stream.handshake()?;
        stream.write_all(LIVEZ.as_bytes())?;
        std::io::read_to_string(stream)
    };
    eventually("a probe succeeds", || {
        assert!(!starting.is_finished(), "no probe succeeded before the join timed out");
        probe().is_ok_and(|reply| reply.starts_with("HTTP/1.1 200"))
    });
    let _seed = Node::start(&Settings { peer: seed, ..settings() }).unwrap();
    starting.join().unwrap().unwrap();
}

#[test]
fn only_the_admin_listener_accepts_administration() {
    let mut config = settings();
    config.admin = vec!["0.0.0.0:0".parse().unwrap()];
    assert_eq!(config.check().unwrap_err().setting, "admin");
    config.admin = config.http.clone();
    let node = Node::start(&config).unwrap();
    let command = r#"{"command":["CONFIG","SET","timeout","0"]}"#;
    for (line, body) in [("PUT /v1/ns/pages", "{}"), ("POST /v1/commands", command)] {
        let [public, admin] = [node.http(), node.admin()]
            .map(|address| send(&mut Client::connect(&address[0]), line, "", body));
        assert!(public.0 == 403 && admin.0 < 300, "{public:?} {admin:?}");
    }
    Client::connect(&node.resp()[0]).check("SET k v\r\nCONFIG SET timeout 0\r\n", "+OK\r\n-NOPERM");
    let (_, _, map) = send(&mut Client::connect(&node.http()[0]), "GET /v1/cluster", "", "");
    assert!(
        map.contains(&node.http()[0].to_string()) && !map.contains(&node.admin()[0].to_string())
    );
}

#[test]
fn key_from_a_pipe_is_read_only_once() {
    let files = Certificates::new();
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&std::fs::read(files.0.join("node.key")).unwrap()).unwrap();
    drop(writer);
    let mut config = files.config();
    // A shell passes such a path for `<(command)`.
    config.tls_key_file = Some(format!("/dev/fd/{}", reader.as_raw_fd()).into());
    let node = Node::start(&config).unwrap();
    node.reload_tls().expect("the drained pipe is not opened again");
    check(&mut files.connect(&node.resp()[0]), "PING\r\n", "+PONG\r\n");
}

#[test]
fn connection_keeps_its_login_when_the_control_plane_takes_it_over() {
    let mut settings = settings();
    // At the connection limit, a client has only a second to authenticate.
    settings.connections_max = 2;
    let node = start_with_password(settings);
    let client = &mut Client::connect(&node.http()[0]);
    assert_eq!(send(client, "GET /v1/keys/k", "Authorization: Bearer secret\r\n", "").0, 404);
    for _ in 0..2 {
        assert_eq!(send(client, "GET /livez", "", "").0, 200);
        let mut anonymous = Client::connect(&node.http()[0]);
        anonymous.send(LIVEZ);
        await_close(&mut anonymous);
    }
    assert_eq!(send(client, "GET /livez", "", "").0, 200);
}
