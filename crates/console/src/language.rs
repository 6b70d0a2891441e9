//! The two languages. Each text stands beside its translation, so neither can be missing.

/// Formats the English or the Chinese text, as the [`View`](crate::view::View) asks.
macro_rules! t {
    ($view:expr, $english:literal, $chinese:literal $(,)?) => {
        match $view.language {
            $crate::language::Language::English => format!($english),
            $crate::language::Language::Chinese => format!($chinese),
        }
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    English,
    Chinese,
}

impl Language {
    /// Returns the first language of a list such as `Accept-Language` that the console has.
    pub(crate) fn find(list: &str) -> Option<Self> {
        list.split(',').find_map(|tag| match &*tag.trim().get(..2)?.to_ascii_lowercase() {
            "en" => Some(Self::English),
            "zh" => Some(Self::Chinese),
            _ => None,
        })
    }

    pub(crate) const fn pick<'a>(self, english: &'a str, chinese: &'a str) -> &'a str {
        match self {
            Self::English => english,
            Self::Chinese => chinese,
        }
    }
}
