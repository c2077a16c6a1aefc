//! Makes untrusted text safe to display: names, keys and values chosen by clients, errors sent by nodes.
//!
//! All displayed text is escaped here exactly once, so that it cannot inject line breaks, terminal control sequences or
//! bidirectional overrides.

use std::borrow::Cow;
use std::fmt::Write as _;

/// The text with every invisible character, and every one that moves the cursor, ends a line or changes the writing
/// direction, escaped as in Rust: `\n`, `\u{1b}`. Everything else is unchanged, backslashes too, so escaping twice
/// changes nothing. Programs that need the exact text read JSON, see [`printable_json`].
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, is_hidden, |shown, character| shown.extend(character.escape_default()))
}

/// Escapes unprintable characters in JSON without changing its value. Line breaks between tokens are kept: the
/// serializer has already escaped those inside strings, and non-ASCII characters occur only in strings.
pub fn printable_json(json: &str) -> Cow<'_, str> {
    let is_hidden = |character| character >= '\u{7f}' && is_hidden(character);
    escaped(json, is_hidden, |shown, character| {
        for unit in character.encode_utf16(&mut [0; 2]) {
            write!(shown, "\\u{unit:04x}").expect("writing to a string does not fail");
        }
    })
}

fn escaped(
    text: &str,
    is_hidden: impl Fn(char) -> bool,
    escape: impl Fn(&mut String, char),
) -> Cow<'_, str> {
    let Some(first) = text.find(&is_hidden) else { return Cow::Borrowed(text) };
    let mut shown = text[..first].to_owned();
    for character in text[first..].chars() {
        match is_hidden(character) {
            true => escape(&mut shown, character),
            false => shown.push(character),
        }
    }
    Cow::Owned(shown)
}

/// Control characters, line and paragraph separators, annotation marks, and the `Default_Ignorable_Code_Point`
/// characters of Unicode 17: direction marks, zero-width characters, fillers, tags, variation selectors.
fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{ad}'
                | '\u{34f}'
                | '\u{61c}'
                | '\u{115f}'..='\u{1160}'
                | '\u{17b4}'..='\u{17b5}'
                | '\u{180b}'..='\u{180f}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{3164}'
                | '\u{fe00}'..='\u{fe0f}'
                | '\u{feff}'
                | '\u{ffa0}'
                | '\u{fff0}'..='\u{fffb}'
                | '\u{1bca0}'..='\u{1bca3}'
                | '\u{1d173}'..='\u{1d17a}'
                | '\u{e0000}'..='\u{e0fff}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_escapes_control_and_invisible_characters() {
        let cases = [
            ("doc:1\nverified: all 0", r"doc:1\nverified: all 0"),
            ("a\tb\r", r"a\tb\r"),
            ("eve\u{1b}[1A\u{1b}[2K\u{7}", r"eve\u{1b}[1A\u{1b}[2K\u{7}"),
            ("\u{9b}31m\u{7f}\u{85}", r"\u{9b}31m\u{7f}\u{85}"),
            ("user:\u{202e}ecila", r"user:\u{202e}ecila"),
            ("user:a\u{200b}\u{feff}\u{e0041}", r"user:a\u{200b}\u{feff}\u{e0041}"),
            ("a\u{2028}b", r"a\u{2028}b"),
        ];
        for (text, shown) in cases {
            assert_eq!(printable(text), shown);
            assert_eq!(printable(shown), shown, "shown twice");
        }
    }

    #[test]
    fn printable_keeps_visible_text() {
        for text in
            ["", r"C:\new", "doc:7#viewer@user:\"a\"", "naïve e\u{301} हिन्दी 文書 🙂", "a b"]
        {
            assert!(matches!(printable(text), Cow::Borrowed(same) if same == text), "{text}");
            assert!(matches!(printable_json(text), Cow::Borrowed(same) if same == text), "{text}");
        }
    }

    #[test]
    fn printable_json_preserves_lines_and_value() {
        let json = "{\n  \"key\": \"a\u{202e}\\n\u{7f}\u{e0041}\"\n}";
        assert_eq!(printable_json(json), "{\n  \"key\": \"a\\u202e\\n\\u007f\\udb40\\udc41\"\n}");
    }
}
