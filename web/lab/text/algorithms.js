// The chapters on consistent hashing, Paxos and Raft.

/** @type {import("../types.js").Chapter[]} */
export const ALGORITHMS = [
  {
    title: ["Consistent hashing", "一致性哈希"],
    scenes: [
      ["ring=example,3", ["Worked example", "手算示例"]],
      ["ring=hashed,4,1", ["Virtual nodes", "虚拟节点"]],
    ],
    explanation: [
      [
        "Keys must be spread over nodes. With hash mod n, almost every key moves when n changes.",
        "要把键分散到多个节点上。如果用“哈希值对 n 取模”，n 一变，几乎所有键都得迁移。",
      ],
      [
        "Consistent hashing bends the hash values into a circle, and puts the nodes on it too. A key belongs to the first point clockwise from its hash. A new node takes only the arcs just before its own points, so about 1/n of the keys move, all to the new node.",
        "一致性哈希把哈希空间首尾相接成一个环，节点也放到环上。键归属于从其哈希值顺时针遇到的第一个点。新节点只接管自己各点之前的那段弧，所以只有约 1/n 的键需要迁移，而且全部迁往新节点。",
      ],
      [
        "In the example, the circle runs from 0 to 359. A is at 0, 120 and 240, B at 60, 180 and 300, and C at 30, 150 and 270. key1 has the hash 100, so it belongs to A at 120. D joins at 90, 210 and 330: key2, at 80, moves from A to D, and key1 stays.",
        "示例中环的范围是 0 到 359。A 位于 0、120、240，B 位于 60、180、300，C 位于 30、150、270。key1 的哈希值是 100，归属于 120 处的 A。加入位于 90、210、330 的 D 之后，哈希值为 80 的 key2 从 A 迁到 D，key1 不动。",
      ],
      [
        "With one point each, the arcs differ widely. So each node has many points, called virtual nodes, and the shares even out.",
        "每个节点只有一个点时，弧长相差悬殊。所以每个节点会对应许多个点，称为虚拟节点，各节点的份额由此趋于均匀。",
      ],
    ],
    corrections: [
      [
        "A widespread version of this example puts C on the points of A, gives key1 to B, and moves it to D. All three are wrong: a point has one owner, the first point after 100 is 120, and 90 lies before 100.",
        "这个示例有一个流传很广的版本：C 与 A 的位置完全重合，key1 归 B，加入 D 后又迁到 D。三处都不对：一个点只能属于一个节点；100 之后的第一个点是 120；而 90 在 100 之前。",
      ],
      [
        "“A virtual node is a replica.” It copies no data. It is one more point of the same node.",
        "“虚拟节点是实际节点的副本”：它不复制任何数据，只是同一个节点在环上多占的一个位置。",
      ],
    ],
    experiments: [
      ["In the example, move the slider to four nodes.", "在示例中把节点数调到 4。"],
      [
        "Raise the virtual nodes from 1 to 200, and watch the shares.",
        "把虚拟节点数从 1 调到 200，观察各节点的份额。",
      ],
    ],
    production: [
      "Caches and load balancers choose a server this way. This picture comes from Althing's ring crate, which has 160 points per node by default.",
      "缓存和负载均衡器都用它来选择服务器。本页的环由 Althing 的哈希环库计算，默认每个节点 160 个点。",
    ],
  },
  {
    title: ["Paxos", "Paxos"],
    scenes: [
      ["scene=paxos", ["Worked example", "手算示例"]],
      ["scene=paxos-rivals", ["Two proposers", "两个提案者"]],
      ["scene=multi-paxos", ["Multi-Paxos", "Multi-Paxos"]],
    ],
    explanation: [
      [
        "Paxos has nodes agree on one value, although messages are lost and nodes crash. Proposers suggest values, acceptors vote, and a learner finds out the result. A value is chosen once a majority of the acceptors has accepted it under one ballot.",
        "Paxos 让多个节点在消息丢失、节点崩溃的情况下仍能就一个值达成一致。提案者提出值，接受者投票，学习者获知结果。多数接受者接受了同一编号的提案，该值即被选定。",
      ],
      [
        "A ballot is a unique number; 1.2 is round 1 of proposer 2. In phase one, a proposer sends Prepare with a new ballot. Each acceptor promises to reject lower ballots, and reports what it has accepted.",
        "提案编号全局唯一，1.2 表示 2 号提案者的第 1 轮。第一阶段，提案者用新编号发出 Prepare；接受者承诺不再接受更小的编号，并报告自己已接受的提案。",
      ],
      [
        "With promises from a majority, the proposer sends Accept. If a promise has reported a value, it must propose the one with the highest ballot. Only otherwise may it use its own.",
        "得到多数派的承诺后，提案者发出 Accept。如果有承诺报告了已接受的值，就必须改提其中编号最大的那个；否则才能提自己的值。",
      ],
      [
        "Any two majorities share an acceptor, so a later proposer always hears of a chosen value, and keeps it. Multi-Paxos does this for each entry of a log, with one phase one for all of them.",
        "任意两个多数派必有交集，所以后来的提案者一定会得知已选定的值，并沿用它。Multi-Paxos 对日志的每个位置都这样做，只是所有位置共用一次第一阶段。",
      ],
    ],
    corrections: [
      [
        "“Paxos always finishes if a majority is up.” Two proposers can outbid each other forever. It never chooses two values, but it needs one proposer at a time to finish.",
        "“只要多数节点正常，Paxos 就一定能达成一致”：两个提案者可以无休止地互相抢占。Paxos 保证的是绝不选出两个值；要想有结果，同一时间最好只有一个提案者。",
      ],
      [
        "“The proposer picks a value.” It picks freely only if no promise reports one. That rule is the whole of its safety.",
        "“提案者选择一个提案”：只有所有承诺都没报告值时才能自由选择。安全性全靠这条规则。",
      ],
    ],
    experiments: [
      [
        "In the second scene, P2 wants value2. See what it proposes.",
        "第二个场景中 P2 想提 value2，看看它最终提出的是什么。",
      ],
      ["Kill one acceptor, and then two.", "先让一个接受者宕机，再试试两个。"],
      [
        "Have each proposer begin just before the other's Accept leaves. Nothing is ever chosen.",
        "每当一方快要发出 Accept 时，就让另一方重新发起：永远选不出结果。",
      ],
    ],
    production: [
      "Althing's server runs Multi-Paxos with --consensus paxos.",
      "Althing 的服务端加上 --consensus paxos 即使用 Multi-Paxos。",
    ],
  },
  {
    title: ["Raft", "Raft"],
    scenes: [
      ["scene=raft", ["Worked example", "手算示例"]],
      ["scene=raft-five", ["Five nodes, free play", "五节点自由实验"]],
    ],
    explanation: [
      [
        "A primary with replicas can lose acknowledged writes when a lagging replica takes over, and can end up with two primaries. Raft fails over by itself, without either. One node, the leader, puts all writes into a list, the log. The others, the followers, copy it. Each node runs the log in order, so all reach the same state.",
        "传统的主从复制在切换时有两个隐患：落后的从库接任会丢失已确认的写入，还可能同时出现两个主库。Raft 能自动切换，且没有这两个问题。领导者把所有写入按顺序记入日志，跟随者复制这份日志；每个节点按顺序执行，从而得到相同的状态。",
      ],
      [
        "Every decision needs a majority of all nodes, the leader included. Three nodes survive one failure and five survive two; an even number adds nothing. More nodes make writes slower, because the leader sends to all and waits for more of them, so five is the usual limit.",
        "任何决定都需要全体节点（含领导者）中的多数派同意。三个节点能容忍一个故障，五个能容忍两个，偶数个并无额外好处。节点越多写入越慢，因为领导者要发给所有节点、等待更多确认，所以通常不超过五个。",
      ],
      [
        "A client writes to any node, which forwards to the leader. The leader appends the write to its log and sends it to the followers. Once a majority has it on disk, it is committed, and the client gets its answer. A read on any node asks the leader, which confirms with a majority that it still leads.",
        "客户端可以向任意节点写入，请求会被转发给领导者。领导者把它追加到日志并发给跟随者，多数派落盘后即为提交，客户端此时才得到答复。任何节点处理读请求都要先询问领导者，领导者再向多数派确认自己仍然在任。",
      ],
      [
        "The leader sends regular heartbeats. A follower that hears none for a random time becomes a candidate. It checks that it could win (PreVote), so as not to disturb a healthy leader, and requests votes for the next term, which is the number of a leadership. Each node votes once per term, and only if the candidate's last entry is as recent as its own. A majority elects; after a tie, the random times let one node retry first.",
        "领导者定期发送心跳。跟随者在一段随机时间内收不到心跳，就成为候选者：先试探能否当选（PreVote），以免干扰正常的领导者，再为下一个任期（即领导权的编号）拉票。每个节点每个任期只投一票，且只投给最后一条日志不比自己旧的节点。得到多数票即当选；若出现平票，随机超时会让某个节点率先重试。",
      ],
      [
        "If the leader dies, writes pause until that election, here for a second or two. Any two majorities share a node, so some voter has each committed write, and elects only a leader that has it too. Requests in flight end with an error or a timeout. A read is simply repeated. A write survives if the new leader has it, so a blind retry can apply it twice: read first, or make it conditional.",
        "领导者宕机后，写入会暂停到选举结束，这里约一两秒。任意两个多数派必有交集，所以每条已提交的写入都至少在一个投票者手里，而它只会选同样拥有这条写入的节点。进行中的请求会报错或超时：读请求重发即可；写入则只要新领导者拥有就会保留，盲目重试可能执行两次，应先读取确认或使用条件写入。",
      ],
      [
        "In a partition, only the side with a majority goes on. An old leader on the other side can believe for a moment that it still leads, but reaches no majority, so its writes and reads fail and nothing stale is returned. A node that returns sees the higher term and follows the new leader, which overwrites what the node never committed and sends it what it lacks.",
        "网络分区时，只有拥有多数派的一侧能继续工作；另一侧的旧领导者可能短暂地自认为仍然在任，但它凑不够多数派，读写都会失败，不会返回旧数据。重新接入的节点看到更高的任期后会跟随新领导者，其未提交的条目被覆盖，缺失的部分被补齐。",
      ],
    ],
    corrections: [
      [
        "“Raft is a simplified implementation of Paxos.” It is its own algorithm with the same guarantees. Raft elects only a node that has every committed write; Paxos elects any node, which then fetches what it lacks.",
        "“Raft 是 Paxos 的简化实现”：它是一个独立的算法，保证与 Paxos 相同。Raft 只让拥有全部已提交写入的节点当选；Paxos 允许任何节点当选，之后再补齐日志。",
      ],
      [
        "“A write is safe once the leader has logged it.” It is safe once a majority has.",
        "“领导者写入日志就安全了”：要等多数派都写入才算安全。",
      ],
    ],
    experiments: [
      [
        "Play the example: A leads term 1 and commits x=1. A dies, and B leads term 2 and commits x=2.",
        "播放示例：A 在任期 1 当选并提交 x=1；A 宕机后，B 在任期 2 当选并提交 x=2。",
      ],
      ["Start A again, and watch it catch up.", "重新启动 A，观察它如何追上进度。"],
      [
        "With five nodes, cut off the leader and write to it. Write to the new leader too, and reconnect.",
        "在五节点场景中隔离领导者并向它写入，再向新领导者写入，然后重连。",
      ],
      ["Fill the leader's disk, and write.", "写满领导者的磁盘，然后写入。"],
    ],
    production: [
      "Raft holds small, vital data such as configuration, locks and leadership, in etcd under Kubernetes and in Althing's server. It does not add capacity, because every node stores everything.",
      "Raft 适合保存配置、锁、选主信息这类量小而关键的数据，Kubernetes 背后的 etcd 和 Althing 的服务端都在用它。它不能扩充容量，因为每个节点都保存全部数据。",
    ],
  },
];
