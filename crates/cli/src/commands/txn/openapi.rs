//! The OpenAPI description of `althing txn serve`.

/// The body of `GET /openapi.json`.
pub(super) const DESCRIPTION: &str = include_str!("description.json");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_json_and_names_every_route() {
        let description: serde_json::Value = serde_json::from_str(DESCRIPTION).expect("JSON");
        let paths = description["paths"].as_object().expect("an object");
        let routes = include_str!("api.rs").matches(".route(\"/v1").count();
        assert_eq!(paths.len(), routes);
    }
}
