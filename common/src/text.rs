//! Reads text as people save it: UTF-8 or UTF-16 with a byte-order mark, and any kind of line end.

use std::borrow::Cow;

/// Where and why an input is not text. It never quotes the input, which may be a secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: it is not valid {encoding}. Save the file as UTF-8")]
pub struct TextError {
    line: usize,
    encoding: &'static str,
}

impl TextError {
    fn after(valid: &[u8], encoding: &'static str) -> Self {
        Self { line: split_lines(valid).count(), encoding }
    }
}

/// Removes UTF-8's byte-order mark.
#[must_use]
pub fn strip_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Removes a byte-order mark, and converts UTF-16. Other bytes stay, even if they are not valid UTF-8.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, TextError> {
    let (unit, rest): (fn([u8; 2]) -> u16, _) = match bytes {
        [0xff, 0xfe, rest @ ..] => (u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => (u16::from_be_bytes, rest),
        _ => return Ok(strip_bom(bytes).into()),
    };
    let (pairs, odd) = rest.as_chunks();
    let mut text = String::with_capacity(pairs.len());
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(decoded.map_err(|_| TextError::after(text.as_bytes(), "UTF-16"))?);
    }
    if odd.is_empty() {
        Ok(text.into_bytes().into())
    } else {
        Err(TextError::after(text.as_bytes(), "UTF-16"))
    }
}

/// The whole text, with its line ends as they are.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    String::from_utf8(to_utf8(bytes)?.into_owned())
        .map_err(|error| TextError::after(&error.as_bytes()[..error.utf8_error().valid_up_to()], "UTF-8"))
}

/// Splits at LF and CRLF. A text without LF is split at CR.
fn split_lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let end = if bytes.contains(&b'\n') { b'\n' } else { b'\r' };
    bytes.split(move |byte| *byte == end).map(|line| line.strip_suffix(b"\r").unwrap_or(line))
}

fn decode_line(line: usize, bytes: &[u8]) -> Result<String, TextError> {
    str::from_utf8(bytes).map(str::to_owned).map_err(|_| TextError { line, encoding: "UTF-8" })
}

/// The first line, with its spaces.
pub fn first_line(bytes: &[u8]) -> Result<String, TextError> {
    decode_line(1, split_lines(&to_utf8(bytes)?).next().unwrap_or_default())
}

/// The trimmed lines with their numbers, without empty ones and comments. A comment starts with `#`, and may have any
/// encoding.
pub fn lines(bytes: &[u8]) -> Result<Vec<(usize, String)>, TextError> {
    let bytes = to_utf8(bytes)?;
    let numbered = (1..).zip(split_lines(&bytes).map(<[u8]>::trim_ascii));
    let kept = numbered.filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"));
    kept.map(|(number, line)| Ok((number, decode_line(number, line)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_way_to_save_a_file_gives_the_same_lines() {
        for end in ["\n", "\r\n", "\r"] {
            let text = [" é ", "", "# a comment", "😀", ""].join(end);
            let with_mark = format!("\u{feff}{text}").into_bytes();
            for saved in [
                utf16(&text, u16::to_le_bytes),
                utf16(&text, u16::to_be_bytes),
                with_mark,
                text.clone().into(),
            ] {
                assert_eq!(lines(&saved).unwrap(), [(1, "é".to_owned()), (4, "😀".to_owned())]);
                assert_eq!(first_line(&saved).unwrap(), " é ");
                assert_eq!(decode(&saved).unwrap(), text);
            }
        }
    }

    #[test]
    fn an_error_names_its_line_and_a_comment_may_have_any_encoding() {
        assert_eq!(lines(b"# caf\xe9\na").unwrap(), [(2, "a".to_owned())]);
        assert_eq!(lines(b"a\n\ncaf\xe9").unwrap_err().line, 3);
        assert_eq!(decode(b"a\r\n# caf\xe9").unwrap_err().line, 2);
        assert_eq!(decode(b"\xff\xfe\n\0\0\xd8").unwrap_err(), TextError { line: 2, encoding: "UTF-16" });
    }

    #[test]
    fn a_text_that_decodes_has_lines() {
        let mut rng = Rng::seeded(1);
        let parts: [&[u8]; 9] =
            [b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf", b"\n", b"\r", b"#", b"\0", b"\xd8", b"a"];
        for _ in 0..5000 {
            let bytes: Vec<u8> = (0..6).flat_map(|_| parts[rng.below(9) as usize]).copied().collect();
            let has_lines = lines(&bytes).is_ok() & first_line(&bytes).is_ok();
            assert!(has_lines || decode(&bytes).is_err(), "{bytes:?}");
        }
    }
}
