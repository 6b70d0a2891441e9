//! Prints the simulator's fingerprint, which is stored beside the committed page.

fn main() {
    println!("{:016x}", althing_sim::fingerprint());
}
