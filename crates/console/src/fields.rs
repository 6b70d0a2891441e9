//! The fields of a query or a form.

/// Names and values, in their order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields(Vec<(String, String)>);

impl Fields {
    pub(crate) fn parse(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().collect())
    }

    pub(crate) fn find(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    /// Returns the first value of `name`. A missing one is empty.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.find(name).unwrap_or_default()
    }

    pub(crate) fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |it| it.0 == name).map(|it| &*it.1)
    }

    /// Returns the fields that have none of these names.
    pub(crate) fn without(&self, names: &[&str]) -> Vec<(&str, &str)> {
        self.0.iter().map(|it| (&*it.0, &*it.1)).filter(|it| !names.contains(&it.0)).collect()
    }
}

/// Returns `?NAME=VALUE&…` for the fields that are not empty.
pub(crate) fn query(fields: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    match query.extend_pairs(fields.iter().filter(|it| !it.1.is_empty())).finish() {
        empty if empty.is_empty() => empty,
        query => format!("?{query}"),
    }
}
