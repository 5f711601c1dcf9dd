//! Compares the compact forms, bulk edits and operands with the model.

use alloc::string::ToString;

use super::*;

/// Returns a text that is an integer of any width, or with `odd_per_mille` only resembles one.
pub(super) fn text_of(number: usize, odd_per_mille: usize) -> Vec<u8> {
    const ODD: [&str; 9] =
        ["", "-", "-0", "007", "+5", "1.0", "12x", "9223372036854775808", "-9223372036854775809"];
    if number * 389 % 1000 < odd_per_mille {
        return ODD[number % ODD.len()].repeat(1 + number / 50 % 3).into_bytes();
    }
    let small = i64::try_from(number).unwrap() / 2;
    let magnitude = match small % 61 {
        7 => i64::MAX,
        8 => (1 << (small % 63)) - small % 2,
        _ => small,
    };
    (if number.is_multiple_of(2) { magnitude } else { !magnitude }).to_string().into_bytes()
}

fn models(name_count: usize) -> impl Iterator<Item = Model> {
    let model = move |kind, odd| Model { odd_per_mille: Some(odd), ..Model::new(kind, name_count) };
    KINDS.into_iter().flat_map(move |kind| [0, 2, 300].map(|odd| model(kind, odd)))
}

#[test]
fn packed_numbers_match_the_model_and_a_replica_that_was_sent_the_plain_form() {
    for mut model in models(30) {
        let (kind, seed, mut bytes) = (model.kind, &HashSeed::new(1), Vec::new());
        for step in 0.. {
            model.name_count = [5, 30, 3000][(step / 200).min(2)];
            let delta = model.edit(if step < 400 { 40 } else { 90 });
            let plain = exported(kind as u8, &bytes).into_owned();
            assert!(step == 0 || is_valid_packed(kind, &plain));
            let all = [&bytes[..], &plain, &imported(kind as u8, &plain)]
                .map(|it| View::of_packed(kind, it).with_delta(delta.delta(), seed).0);
            let view = all[0].view(kind);
            model.check(view);
            for other in all.iter().map(|it| it.view(kind)) {
                assert!(other.iter().eq(view.iter()) && other.is_packed() == view.is_packed());
                let mut sample = view.iter().step_by(17).filter(|_| kind != Kind::List);
                assert!(sample.all(|it| other.get(&it.name) == Some(it)));
            }
            let [Built::Packed(next), ..] = all else { break };
            bytes = next;
        }
    }
}

#[test]
fn flat_collections_match_the_model_and_an_indexed_replica() {
    for mut model in models(120).chain(models(1500)) {
        let (kind, garbage) = (model.kind, &mut Garbage::default());
        let (mut flat, mut indexed) = (empty(kind), empty(kind));
        if kind != Kind::List {
            indexed.add_index(garbage);
        }
        for step in 0..3000 {
            let delta = model.edit(if step < 2000 { 95 } else { 5 });
            let reserved = flat.charge() + flat.reservation(delta.delta());
            flat.apply(delta.delta(), garbage);
            indexed.apply(delta.delta(), garbage);
            assert!(flat.charge() <= reserved, "{kind:?} at step {step}");
            if step % 100 == 0 {
                flat.check_invariants();
                let [one, other] = [&flat, &indexed].map(|it| it.view(UnixTime(0)));
                model.check(one);
                assert!(one.iter().eq(other.iter()));
                let cursor = model.prng.below(1 << 32);
                assert!(kind == Kind::List || scan(one, cursor) == scan(other, cursor));
            }
        }
        assert_eq!(flat.is_indexed, kind != Kind::List && model.name_count > 120);
    }
}

fn scan(view: View<'_>, cursor: u64) -> (Option<u64>, Vec<Text<'_>>) {
    let mut names = Vec::new();
    let next = view.scan(cursor, |it| {
        names.push(it.unwrap().name);
        names.len() < 10
    });
    names.sort();
    (next, names)
}

#[test]
fn long_deltas_with_repeated_names_match_the_model() {
    for mut model in models(2000).chain(KINDS.map(|kind| Model::new(kind, 2000))) {
        let mut collection = empty(model.kind);
        for count in [20, 800, 300] {
            let edits = (0..count).flat_map(|_| model.edit(100).delta().bytes().to_vec());
            let bytes = Vec::from_iter(edits);
            collection.apply(Delta::parse(model.kind, &bytes).unwrap(), &mut Garbage::default());
            collection.check_invariants();
            model.check(collection.view(UnixTime(0)));
        }
    }
}

#[test]
fn operands_of_every_form_find_each_others_members() {
    let (seed, mut all) = (&HashSeed::new(1), Vec::new());
    for kind in [Kind::Set, Kind::SortedSet] {
        for count in [0, 4, 30, 230, 900] {
            let mut model = Model { odd_per_mille: Some(0), ..Model::new(kind, 2000 + count) };
            let mut contents = DeltaWriter::new(kind);
            for _ in 0..count {
                model.edit(100).delta().elements().for_each(|it| contents.put(it));
            }
            let built = View::empty(kind).with_delta(contents.delta(), seed).0;
            all.push((built.view(kind).contents(), built));
        }
    }
    let operands = all.iter().flat_map(|(contents, built)| {
        let view = built.view(contents.delta().kind());
        [(Operand::Stored(view), view), (Operand::Received(contents.delta()), view)]
    });
    for (first, _) in operands.clone() {
        for (other, view) in operands.clone() {
            let (mut finder, mut count) = (other.finder(seed, first.count()), 0);
            let checked = first.try_for_each(seed, |member| {
                count += 1;
                let expected = view.get(&member.name).map(|it| it.score);
                (finder.score(&member) == expected).then_some(()).ok_or(member.name)
            });
            assert_eq!((checked, count), (Ok(()), first.count()));
        }
    }
}

#[test]
fn integers_take_about_their_binary_width() {
    for (kind, count) in [(Kind::Set, 500), (Kind::List, 800), (Kind::List, 50_000)] {
        let mut contents = DeltaWriter::new(kind);
        (0..count).for_each(|it| contents.put(Element::named(format!("1{it:08}").as_bytes())));
        assert!(Collection::of(contents.delta(), &HashSeed::new(1)).charge() < count * 9 / 2);
    }
}
