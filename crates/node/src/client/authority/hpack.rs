//! Replaces the `:authority` literal in an HPACK header block (RFC 7541).

use httlib_huffman::DecoderSpeed;
use http::uri::Authority;

/// The index of `:authority` in the static table.
const AUTHORITY_INDEX: usize = 1;

/// Returns the block with a valid authority, or `None` if it contains no malformed one.
///
/// The replacement has the same decoded length. Both sides therefore evict the same entries from
/// their dynamic tables (section 4.1).
pub(super) fn repair_authority(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = block;
    loop {
        // Section 6: the leading bits select the representation.
        let (prefix_mask, is_literal) = match rest.first()? {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let index = read_integer(&mut rest, prefix_mask)?;
        if !is_literal {
            continue;
        }
        let is_authority = match index {
            0 => read_string(&mut rest)? == b":authority",
            index => index == AUTHORITY_INDEX,
        };
        let before = &block[..block.len() - rest.len()];
        let value = read_string(&mut rest)?;
        if is_authority {
            let is_malformed = Authority::try_from(&value[..]).is_err();
            return is_malformed
                .then(|| [before, &placeholder_authority(value.len()), rest].concat());
        }
    }
}

/// Reads a prefixed integer (section 5.1). Three continuation bytes cover every length that fits
/// into a block.
fn read_integer(input: &mut &[u8], prefix_mask: u8) -> Option<usize> {
    let mut value = usize::from(input.split_off_first()? & prefix_mask);
    if value < usize::from(prefix_mask) {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Reads a string literal (section 5.2).
fn read_string(input: &mut &[u8]) -> Option<Vec<u8>> {
    let is_huffman = input.first()? & 0x80 != 0;
    let length = read_integer(input, 0x7f)?;
    let bytes = input.split_off(..length)?;
    if !is_huffman {
        return Some(bytes.to_vec());
    }
    let mut decoded = Vec::new();
    httlib_huffman::decode(bytes, &mut decoded, DecoderSpeed::FourBits).ok()?;
    Some(decoded)
}

/// Encodes a valid host name of this length as a string literal.
fn placeholder_authority(length: usize) -> Vec<u8> {
    let mut literal = vec![length.min(0x7f) as u8];
    if let Some(mut rest) = length.checked_sub(0x7f) {
        while rest >= 0x80 {
            literal.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        literal.push(rest as u8);
    }
    literal.resize(literal.len() + length, b'x');
    literal
}
