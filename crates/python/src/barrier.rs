//! The way of one saga's call through the barrier. Python runs the statements.

use std::collections::BTreeMap;

use althing::transaction::{self, Answer, Barrier, Dialect, Question, StatementError};
use althing::{Error, ErrorKind};
use pyo3::prelude::*;

use crate::convert::raise;

#[pyclass(module = "althing._althing")]
pub(crate) struct Passage {
    barrier: Barrier,
    dialect: Dialect,
    inner: transaction::Passage,
}

#[pymethods]
impl Passage {
    fn question(&self) -> String {
        let (Question::Insert(sql) | Question::Select(sql)) = self.inner.question();
        sql
    }

    /// Returns whether to do the work, or `None` while there are further questions.
    fn learn(&mut self, py: Python<'_>, has_row: bool) -> PyResult<Option<bool>> {
        match self.inner.learn(has_row).map_err(aborted_error)? {
            Some(Answer::Barred) => {
                let refused = py.import("althing.sagas")?.getattr("Refused")?;
                Err(PyErr::from_value(refused.call1((StatementError::barred().message,))?))
            }
            answer => Ok(answer.map(|answer| answer == Answer::Work)),
        }
    }

    fn result_insert(&self, json: &str) -> Option<String> {
        self.barrier.result_insert(self.dialect, json)
    }

    fn result_query(&self) -> String {
        self.barrier.result_query(self.dialect)
    }

    #[staticmethod]
    fn parse_result(found: Option<&str>) -> PyResult<Vec<u8>> {
        Barrier::parse_result(found).map_err(aborted_error)
    }
}

impl Passage {
    pub(crate) fn new(barrier: Barrier, dialect: Dialect) -> Self {
        Self { inner: transaction::Passage::new(&barrier, dialect), barrier, dialect }
    }
}

pub(crate) fn of_headers(headers: &BTreeMap<String, String>) -> PyResult<Barrier> {
    Barrier::from_headers(|name| headers.get(name).map(String::as_str)).map_err(input_error)
}

pub(crate) fn input_error(error: StatementError) -> PyErr {
    raise(Error::new(ErrorKind::Input, error.message))
}

fn aborted_error(error: StatementError) -> PyErr {
    raise(Error::new(ErrorKind::Aborted, error.message))
}
