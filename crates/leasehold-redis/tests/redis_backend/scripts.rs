//! Mistakes in the Lua scripts that a 64-bit server doesn't reveal.

use std::collections::BTreeSet;
use std::fs;

/// An integer conversion such as `%d` overflows on a 32-bit server, which makes all tokens equal.
#[test]
fn numbers_are_only_formatted_as_floats() {
    let mut formats = BTreeSet::new();
    for folder in ["scripts", "single_key/scripts"] {
        for file in fs::read_dir(format!("{}/src/{folder}", env!("CARGO_MANIFEST_DIR"))).unwrap() {
            let text = fs::read_to_string(file.unwrap().path()).unwrap();
            let calls = text.split("format(").skip(1);
            formats.extend(calls.map(|call| call.split(',').next().unwrap().to_owned()));
        }
    }

    assert_eq!(Vec::from_iter(formats), ["'%.0f'", "'%016.0f'"]);
}
