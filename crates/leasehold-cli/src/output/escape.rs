//! The forms of [`escape_text`] for several lines, bytes, JSON and shell commands.

use leasehold_core::backend::{escape_text, is_hidden_character};
use serde_json::Value;

/// Escapes everything in `text` except for its line breaks.
pub(crate) fn escape_lines(text: &str) -> String {
    text.split('\n').map(escape_text).collect::<Vec<_>>().join("\n")
}

/// Escapes a value that may not be valid UTF-8.
pub(crate) fn escape_bytes(value: &[u8]) -> String {
    let mut text = String::new();
    for chunk in value.utf8_chunks() {
        text.push_str(&escape_text(chunk.valid()));
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Formats a JSON document as a single line, with JSON's own escapes for hidden characters.
pub(crate) fn json_text(value: &Value) -> String {
    // The compact format has no whitespace, so these characters can only be inside strings.
    let mut text = String::new();
    for character in value.to_string().chars() {
        if is_hidden_character(character) {
            let mut units = [0; 2];
            text.extend(character.encode_utf16(&mut units).iter().map(|unit| format!("\\u{unit:04x}")));
        } else {
            text.push(character);
        }
    }
    text
}

/// Quotes `text` as a single word for a POSIX shell, without any hidden characters.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:".contains(character);
    if text.chars().all(is_plain) {
        return text.to_owned();
    }
    if !text.contains(is_hidden_character) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }

    // `$'…'` would be shorter, but dash doesn't support it.
    let mut escaped = String::new();
    for character in text.chars() {
        if is_hidden_character(character) || matches!(character, '\'' | '\\' | '!') {
            escaped.extend(character.to_string().bytes().map(|byte| format!("\\0{byte:03o}")));
        } else {
            escaped.push(character);
        }
    }
    format!("\"$(printf %b '{escaped}')\"")
}
