// Uses keys, transactions, watches, leases, locks, elections and users through jetcd.

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;

public class Jetcd {
  public static void main(String[] arguments) throws Exception {
    String endpoint = "http://" + arguments[0];
    try (Client client = Client.builder().endpoints(endpoint).build()) {
      keys(client);
      coordination(client);
      users(client, endpoint);
    }
    System.out.println("ok");
    System.exit(0);
  }

  static void keys(Client client) throws Exception {
    KV kv = client.getKVClient();
    long first = kv.put(text("k/a"), text("1")).get().getHeader().getRevision();
    var events = new LinkedBlockingQueue<String>();
    var options = WatchOption.builder().isPrefix(true).withRevision(first).build();
    client.getWatchClient().watch(text("k/"), options, response -> response.getEvents()
        .forEach(event -> events.add(event.getEventType() + " " + event.getKeyValue().getKey())));

    long lease = client.getLeaseClient().grant(60).get().getID();
    var leased = PutOption.builder().withLeaseId(lease).build();
    var isOne = new Cmp(text("k/a"), Cmp.Op.EQUAL, CmpTarget.value(text("1")));
    var txn = kv.txn().If(isOne).Then(Op.put(text("k/b"), text("2"), leased)).commit().get();
    expect(true, txn.isSucceeded());
    expect(2L, kv.get(text("k/"), GetOption.builder().isPrefix(true).build()).get().getCount());
    expect(60L, client.getLeaseClient().keepAliveOnce(lease).get().getTTL());
    client.getLeaseClient().revoke(lease).get();
    for (String event : new String[] {"PUT k/a", "PUT k/b", "DELETE k/b"}) {
      expect(event, events.take());
    }
  }

  static void coordination(Client client) throws Exception {
    long one = client.getLeaseClient().grant(60).get().getID();
    long other = client.getLeaseClient().grant(60).get().getID();
    var held = client.getLockClient().lock(text("lock"), one).get();
    var waiting = client.getLockClient().lock(text("lock"), other);
    var election = client.getElectionClient();
    var leader = election.campaign(text("leader"), one, text("first")).get().getLeader();
    election.proclaim(leader, text("second")).get();
    expect(text("second"), election.leader(text("leader")).get().getKv().getValue());
    expect(false, waiting.isDone());
    client.getLockClient().unlock(held.getKey()).get();
    waiting.get();
  }

  static void users(Client client, String endpoint) throws Exception {
    var auth = client.getAuthClient();
    auth.userAdd(text("root"), text("secret")).get();
    auth.roleAdd(text("root")).get();
    auth.userGrantRole(text("root"), text("root")).get();
    auth.authEnable().get();
    var login = Client.builder().endpoints(endpoint).user(text("root")).password(text("secret"));
    try (Client root = login.build()) {
      expect(1L, root.getKVClient().get(text("k/a")).get().getCount());
    }
    try {
      client.getKVClient().get(text("k/a")).get();
    } catch (ExecutionException denied) {
      expect(true, denied.getMessage().contains("user name is empty"));
      return;
    }
    throw new AssertionError("a client without a login has read a key");
  }

  static ByteSequence text(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }

  static void expect(Object expected, Object found) {
    if (!expected.equals(found)) {
      throw new AssertionError("expected " + expected + ", found " + found);
    }
  }
}
