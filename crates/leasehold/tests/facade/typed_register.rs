//! Typed registers and serialized tokens. The blocking methods call the async methods.

use std::error::Error;

use leasehold::register::Updated;
use leasehold::{ErrorKind, FencingToken, blocking};

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Position {
    row: u64,
    token: FencingToken,
}

fn register(name: &str) -> blocking::Register {
    blocking::connect("memory://typed").unwrap().register(name)
}

#[test]
fn typed_values_are_stored_as_json_with_tokens_as_text() {
    let at = |row| Position { row, token: FencingToken::new(1, 2, 3) };
    let bytes = register("position");
    let typed = bytes.clone().json::<Position>();
    assert_eq!(typed.read().unwrap(), None);
    let version = typed.clone().write(at(1)).unwrap();
    typed.compare_and_set(version, at(2)).unwrap();
    assert_eq!(typed.changed(version).unwrap().unwrap().value, at(2));
    let updated = typed.update(|seen| Some(at(seen?.value.row + 1))).unwrap();
    assert_eq!(typed.update(|_| None).unwrap(), Updated::Declined);
    assert_eq!(typed.read().unwrap(), updated.written());
    let stored = bytes.read().unwrap().unwrap().value;
    assert_eq!(stored, r#"{"row":3,"token":"00000001000000000000000200000003"}"#);
}

#[test]
fn a_value_may_start_with_a_byte_order_mark() {
    let coordinator = blocking::connect("memory://saved").unwrap();
    coordinator.register("saved/a").write("\u{feff}[4,\r\n5]\r\n").unwrap();

    let read = coordinator.register("saved/a").json::<Vec<u32>>().read().unwrap();
    let listed = coordinator.registers("saved/").json::<Vec<u32>>().list().unwrap();

    assert_eq!(read.unwrap().value, [4, 5]);
    assert_eq!(listed["saved/a"].as_ref().unwrap().value, [4, 5]);
}

#[test]
fn reading_an_undecodable_value_fails_until_it_is_overwritten() {
    let bytes = register("token");
    let typed = bytes.clone().json::<FencingToken>();
    for bad in ["", "7", r#""7""#] {
        bytes.write(bad).unwrap();
        let update = typed.update(|_| unreachable!()).unwrap_err();
        for error in [typed.read().unwrap_err(), typed.changed(0).unwrap_err(), update] {
            assert_eq!((error.kind(), error.name()), (ErrorKind::Corrupt, Some("token")));
            assert!(error.detail().contains("FencingToken") && error.source().is_some(), "{error}");
        }
    }
    typed.write(FencingToken::new(0, 7, 0)).unwrap();
    assert_eq!(typed.read().unwrap().unwrap().value.order(), 7);
}

#[test]
fn value_that_cannot_be_decoded_is_not_written() {
    let ratio = register("ratio").json::<f64>();
    assert_eq!(ratio.write(f64::NAN).unwrap_err().kind(), ErrorKind::InvalidArgument);
    assert_eq!(ratio.update(|_| Some(f64::NAN)).unwrap_err().kind(), ErrorKind::InvalidArgument);
    assert_eq!(ratio.read().unwrap(), None);
}

#[test]
fn floats_round_trip_exactly() {
    let exact = register("exact").json::<f64>();
    exact.write(51.248178375505404).unwrap();
    assert_eq!(exact.read().unwrap().unwrap().value, 51.248178375505404);
}

#[test]
fn literal_type_is_inferred_from_the_register() {
    let number = register("number").json::<u64>();
    let text = register("text").json::<String>();
    number.write(5).unwrap();
    text.write("five").unwrap();
    assert_eq!((number.read().unwrap().unwrap().value, &*text.read().unwrap().unwrap().value), (5, "five"));
}

#[test]
fn encoding_stops_at_the_size_limit() {
    #[derive(serde::Deserialize)]
    struct Endless;

    impl serde::Serialize for Endless {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq(0..u64::MAX)
        }
    }

    let error = register("endless").json::<Endless>().write(Endless).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TooLarge, "{error}");
}

#[test]
fn a_value_of_another_type_does_not_hide_the_rest_of_a_prefix() {
    let coordinator = blocking::connect("memory://").unwrap();
    coordinator.register("limits/a").write("7").unwrap();
    coordinator.register("limits/b").write("seven").unwrap();
    let limits = coordinator.registers("limits/").json::<u32>();

    let listed = limits.list().unwrap();
    let mut changes = limits.watch().unwrap();
    changes.next().unwrap();

    for registers in [&listed, changes.current()] {
        assert_eq!(registers["limits/a"].as_ref().unwrap().value, 7);
        let error = registers["limits/b"].as_ref().unwrap_err();
        assert_eq!((error.kind(), error.name()), (ErrorKind::Corrupt, Some("limits/b")));
        assert!(error.detail().contains("u32") && error.source().is_some(), "{error}");
    }
}
