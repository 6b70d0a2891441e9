//! What Althing's own engines and brokers share. It is no part of the contract.

pub mod batch;
pub mod consuming;
pub mod cursor;
pub mod hash;
pub mod login;
pub mod pem;
pub mod runtime_probe;
