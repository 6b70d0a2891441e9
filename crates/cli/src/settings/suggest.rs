//! Suggests a known key for a misspelled one.

use althing_work::queue::operating::most_similar_name;
use strsim::levenshtein;

/// Returns the entry of `known` that is most similar to `word`, or `None` if none is similar.
pub(super) fn suggest(word: &str, known: &[&'static str]) -> Option<&'static str> {
    most_similar_name(&word.replace('_', "-"), known.iter().copied())
}

/// Returns whether `name` is probably meant as `known`: it has a typo, other separators, or more
/// words. This is stricter than [`suggest`], because a match is an error.
pub(crate) fn resembles(name: &str, known: &str) -> bool {
    let name = name.to_lowercase();
    let words: Vec<_> = name.split(['-', '_', '.', ' ']).collect();
    let letters = words.concat();
    let known_letters = known.replace('-', "");
    let sorted = |text: &str| {
        let mut bytes = text.as_bytes().to_vec();
        bytes.sort_unstable();
        bytes
    };
    let distance = levenshtein(&letters, &known_letters);
    distance <= known_letters.len() / 5
        || (distance == 2 && sorted(&letters) == sorted(&known_letters))
        || known.split('-').all(|word| words.contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_words_are_suggested() {
        let known = ["quota", "data", "listen-client"];
        for (word, expected) in [
            ("qouta", Some("quota")),
            ("listen_client", Some("listen-client")),
            ("LISTEN-CLIENTS", Some("listen-client")),
            ("colour", None),
        ] {
            assert_eq!(suggest(word, &known), expected, "{word}");
        }
    }
}
