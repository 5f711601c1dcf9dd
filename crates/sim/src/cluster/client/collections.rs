//! Encodes operations as commands on hashes, sets, sorted sets, lists, streams and patched strings.
//!
//! The operations keep their meaning, so the checkers apply unchanged. A counter is a hash field, a
//! score or the length of a list. Any other key holds a numbered window of its latest values, which
//! the script in `window.lua` extends and verifies. A delta that is lost, repeated or reordered
//! leaves a wrong count or a broken window.

use super::RequestForm;
use super::resp::write_command;
use crate::cluster::name_of;
use crate::history::{Key, Operation, Value};

const SCRIPT: &str = include_str!("window.lua");

/// Appends the commands for an operation.
pub(super) fn request(operation: &Operation, form: RequestForm, out: &mut Vec<u8>) {
    let name = |key: &Key| name_of(key.0).as_bytes();
    match (operation, form) {
        (Operation::Incr(key), _) => match key.0 % 3 {
            0 => write_command(&[b"HINCRBY", name(key), b"n", b"1"], out),
            1 => write_command(&[b"ZINCRBY", name(key), b"1", b"n"], out),
            _ => write_command(&[b"LPUSH", name(key), &[b'.'; 700]], out),
        },
        (Operation::Get(key), _) if key.0 % 4 == 3 => match key.0 % 3 {
            0 => write_command(&[b"HGET", name(key), b"n"], out),
            1 => write_command(&[b"ZSCORE", name(key), b"n"], out),
            _ => write_command(&[b"LLEN", name(key)], out),
        },
        (Operation::Get(key), _) => eval(&[*key], &["get".into()], out),
        (Operation::GetMany(keys), _) => eval(keys, &["get-many".into()], out),
        (Operation::Delete(key), _) => write_command(&[b"DEL", name(key)], out),
        (Operation::Set(key, value), _) => set(&[(*key, *value)], 0, out),
        (Operation::SetFor(key, value, ttl), _) => set(&[(*key, *value)], ttl.as_millis(), out),
        (Operation::Cas { key, .. }, RequestForm::Watch) => {
            write_command(&[b"WATCH", name(key)], out);
            eval(&[*key], &["get".into()], out);
        }
        (Operation::Cas { key, value, .. }, _) => transaction(&[(*key, *value)], out),
        (Operation::SetMany(pairs), RequestForm::Transaction) => transaction(pairs, out),
        (Operation::SetMany(pairs), _) => set(pairs, 0, out),
    }
}

fn transaction(pairs: &[(Key, Value)], out: &mut Vec<u8>) {
    write_command(&[b"MULTI"], out);
    pairs.chunks(1).for_each(|pair| set(pair, 0, out));
    write_command(&[b"EXEC"], out);
}

fn set(pairs: &[(Key, Value)], ttl_ms: u128, out: &mut Vec<u8>) {
    let mut args = vec!["set".to_owned(), ttl_ms.to_string()];
    args.extend(pairs.iter().map(|(_, value)| value.0.to_string()));
    eval(&pairs.iter().map(|pair| pair.0).collect::<Vec<_>>(), &args, out);
}

fn eval(keys: &[Key], args: &[String], out: &mut Vec<u8>) {
    let (command, count) =
        (if args.len() == 1 { "EVAL_RO" } else { "EVAL" }, keys.len().to_string());
    let mut words = [command, SCRIPT, &count].map(str::as_bytes).to_vec();
    words.extend(keys.iter().map(|key| name_of(key.0).as_bytes()));
    words.extend(args.iter().map(String::as_bytes));
    write_command(&words, out);
}
