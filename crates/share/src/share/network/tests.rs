//! Who is admitted.

use althing_client::Client;
use tokio::sync::mpsc;

use super::*;

#[tokio::test]
async fn each_side_proves_what_the_engine_says_of_it() {
    let client = Client::with_engine(althing_engines_memory::private_memory());
    let share = &Share::new(&client, "proofs");
    let (network, listener) = &Network::bind(share).await.expect("a free port");
    let (incoming, mut links) = mpsc::channel(1);
    let group = client.group("proofs");
    let admission = Admission::SameSecret;
    let presence =
        Presence { network, share, group, secret: [1; 32], admission, incoming: Some(incoming) };
    let check = async {
        let (other, _listener) = Network::bind(share).await.expect("a free port");
        let connect = |fingerprint, secret| other.connect(&network.address, fingerprint, secret);
        assert!(connect(TlsIdentity::new().fingerprint, &[1; 32]).await.is_err());
        let mut refused = connect(network.identity.fingerprint, &[2; 32]).await.expect("it dials");
        assert!(refused.receive().await.is_err() && links.is_empty());
        let _admitted = connect(network.identity.fingerprint, &[1; 32]).await.expect("it dials");
        assert!(links.recv().await.is_some());
    };
    tokio::select! {
        () = check => {}
        never = presence.run(listener) => match never {},
    }
}
