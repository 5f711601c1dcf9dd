//! Tests of the library, mostly of one node over loopback sockets. They cover the I/O layer, which
//! tests of the I/O-free core cannot reach.
#![cfg(not(shuttle))]

mod commands;
mod fill_leases;
mod guide;
mod http;
mod http_api;
mod library;
mod lifecycle;
mod many_clients;
mod optional_security;
mod request_bodies;
mod resp;
mod stalled_clients;
mod upstash;

use ringhold_testkit::embedded::{await_ready, settings, start, tcp, with_password};
