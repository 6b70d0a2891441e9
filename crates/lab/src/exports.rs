//! The functions that the page calls. They share one byte buffer with it, and import nothing.
#![allow(unsafe_code, reason = "`no_mangle` names the exports; no code here is unsafe")]

use std::cell::RefCell;
use std::sync::atomic::Ordering;

use crate::{Lab, POSITION};

thread_local! {
    static LAB: RefCell<Lab> = RefCell::default();
    /// The request, and then the response or the message of a panic.
    static BUFFER: RefCell<Vec<u8>> = RefCell::default();
}

/// Makes room for a request of this length.
#[unsafe(no_mangle)]
extern "C" fn resize(length: usize) {
    BUFFER.with_borrow_mut(|buffer| buffer.resize(length, 0));
}

#[unsafe(no_mangle)]
extern "C" fn address() -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| buffer.as_mut_ptr())
}

#[unsafe(no_mangle)]
extern "C" fn length() -> usize {
    BUFFER.with_borrow(Vec::len)
}

/// Replaces the request in the buffer by its response.
#[unsafe(no_mangle)]
extern "C" fn respond() {
    std::panic::set_hook(Box::new(|panic| BUFFER.set(panic.to_string().into_bytes())));
    let request = BUFFER.take();
    let response = LAB.with_borrow_mut(|lab| lab.respond(&String::from_utf8_lossy(&request)));
    BUFFER.set(response.to_string().into_bytes());
}

#[unsafe(no_mangle)]
extern "C" fn position() -> u64 {
    POSITION.load(Ordering::Relaxed)
}
