//! Makes text safe to show in a terminal or a log.

use std::borrow::Cow;

/// Replaces each [hidden character](is_hidden_character) with an escape such as `\n` or `\u{202e}`.
///
/// Everything else stays as it is, including quotes and backslashes, so escaping the result again
/// changes nothing.
pub fn escape_text(text: &str) -> Cow<'_, str> {
    if !text.contains(is_hidden_character) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_hidden_character(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// Puts a name or other user text in double quotes for a message.
///
/// Only quotes, backslashes and [hidden characters](is_hidden_character) are escaped. Use this
/// instead of `{:?}`, which also escapes the combining marks and joiners that many scripts need.
pub fn quoted(text: &str) -> String {
    let text = text.replace('\\', r"\\").replace('"', r#"\""#);
    format!("\"{}\"", escape_text(&text))
}

/// Returns `true` if `character` can control a terminal, break or reorder a line, or make different
/// names look the same. The zero-width joiners are not included, because some scripts need them.
pub fn is_hidden_character(character: char) -> bool {
    let is_bidi_control = matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{206f}'
    );
    let is_separator = matches!(character, '\u{2028}' | '\u{2029}');
    let is_invisible = matches!(character, '\u{ad}' | '\u{200b}' | '\u{2060}'..='\u{2064}' | '\u{feff}');

    character.is_control() || is_bidi_control || is_separator || is_invisible
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_bidi_characters_are_escaped_once() {
        let escaped = escape_text("a\n\t\0\x1b[2J\x7f\u{9b}\u{61c}\u{202e}\u{2069}\u{2028}\u{feff}");

        assert_eq!(escaped, r"a\n\t\u{0}\u{1b}[2J\u{7f}\u{9b}\u{61c}\u{202e}\u{2069}\u{2028}\u{feff}");
        assert_eq!(escape_text(&escaped), escaped);
    }

    #[test]
    fn quoting_keeps_marks_and_joiners_but_escapes_quotes_and_hidden_characters() {
        for text in ["रिपोर्ट", "รายงานประจำวัน", "cafe\u{301}", "می\u{200c}رود", "it's"]
        {
            assert_eq!(quoted(text), format!("\"{text}\""));
        }
        assert_eq!(quoted("a\"b\\n\n\u{202e}"), r#""a\"b\\n\n\u{202e}""#);
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        for text in [r#"{"path":"C:\\it's"}"#, "größe 日本語 שלום नमस्ते", "👩\u{200d}💻"]
        {
            assert_eq!(escape_text(text), text);
        }
    }
}
