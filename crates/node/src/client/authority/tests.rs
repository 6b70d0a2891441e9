//! Tests of the `:authority` filter.

use super::*;

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

/// Returns the output, and whether the filter is still active.
fn filter(input: &[u8], read_size: usize) -> (Vec<u8>, bool) {
    let mut filter = AuthorityFilter::default();
    let mut output = Vec::new();
    let mut is_active = true;
    for read in input.chunks(read_size) {
        if is_active {
            is_active = filter.feed(read, &mut output).is_continue();
        } else {
            output.extend_from_slice(read);
        }
    }
    (output, is_active)
}

/// A request with padding, priority, a continuation and a Huffman-coded authority.
fn request(authority: &str) -> Vec<u8> {
    let mut coded = Vec::new();
    httlib_huffman::encode(authority.as_bytes(), &mut coded).expect("ASCII");
    let start = [2, 0, 0, 0, 0, 9, 0x83, 0x41, 0x80 | coded.len() as u8, 0, 0];
    [
        frame(HEADERS, PADDED | PRIORITY | END_STREAM, &start),
        frame(CONTINUATION, END_HEADERS, &coded),
    ]
    .concat()
}

#[test]
fn every_malformed_authority_is_replaced_for_any_read_size() {
    let others = [frame(0, 0, b"data"), frame(HEADERS, END_HEADERS, b"\x83\xbe")].concat();
    let input = [request("http://a:1"), others.clone()].concat().repeat(2);
    let repaired = frame(HEADERS, END_HEADERS | END_STREAM, b"\x83\x41\x0axxxxxxxxxx");
    let expected = ([repaired, others].concat().repeat(2), true);
    for read_size in 1..=input.len() {
        assert_eq!(filter(&input, read_size), expected, "{read_size}");
    }
}

#[test]
fn a_long_authority_with_a_literal_name_keeps_its_length() {
    let block = |byte| [&b"\x00\x0a:authority\x7f\xad\x01"[..], &[byte; 300], b"\x83"].concat();
    assert_eq!(hpack::repair_authority(&block(b'#')), Some(block(b'x')));
}

#[test]
fn a_valid_authority_or_invalid_framing_ends_the_filter() {
    let endless = [frame(HEADERS, 0, b""), frame(CONTINUATION, 0, b"").repeat(4000)].concat();
    let interrupted = [frame(HEADERS, 0, b""), frame(0, 0, b"")].concat();
    for input in [request("a:1"), endless, interrupted, vec![0xff; 9]] {
        assert_eq!(filter(&input, 7), (input, false));
    }
}

#[test]
fn damaged_input_causes_no_panic() {
    let input = request("#initially=[http://a:1]");
    for position in 0..input.len() {
        for byte in 0..=u8::MAX {
            let mut damaged = input.clone();
            damaged[position] = byte;
            filter(&damaged, 16);
        }
    }
}
