// The chapters on models, CAP, BASE, atomic commit, locks and transactions.

/** @type {import("../types.js").Chapter[]} */
export const FOUNDATIONS = [
  {
    title: ["Models", "系统模型"],
    scenes: [
      ["scene=client-server", ["Client and server", "客户端/服务器"]],
      ["scene=peer-to-peer", ["Peer to peer", "点对点"]],
      ["scene=queue", ["Message queue", "消息队列"]],
    ],
    explanation: [
      [
        "A distributed system is several computers that work on one task and share nothing but messages. A message can be late, lost or duplicated, and any node can stop at any moment. The sender cannot tell these cases apart: all it sees is silence.",
        "分布式系统由多台计算机组成，它们只靠消息协作。消息可能迟到、丢失或重复，任何节点都可能随时停止。发送方无法区分这些情况，它看到的只有“没有回应”。",
      ],
      [
        "With clients and a server, one node has the data and the others ask it. That is simple, and everything stops when the server does.",
        "客户端/服务器模型中，数据在一个节点上，其他节点向它请求。结构简单，但服务器一停，整个系统就停了。",
      ],
      [
        "Peers are equals, and each passes on what it learns. No single node is essential, and no node has the final word either.",
        "点对点模型中，节点地位平等，各自转发得到的数据。没有哪个节点不可或缺，但也没有哪个节点说了算。",
      ],
      [
        "A queue stores a message until a consumer acknowledges it, so producer and consumer need not run at the same time. The price is duplicates.",
        "消息队列会保存消息，直到消费者确认为止，因此生产者和消费者不必同时在线。代价是消息可能重复。",
      ],
    ],
    corrections: [
      [
        "“More machines are more reliable.” They fail more often. A system gains only if it is designed to go on without the failed ones.",
        "“机器越多越可靠”：机器越多，故障反而越频繁。只有设计上能容忍部分节点故障，系统才会更可靠。",
      ],
    ],
    experiments: [
      [
        "Step once, then select a message and drop it. Can the client know whether the server has its request?",
        "先走一步，再选中消息把它丢弃。客户端能知道服务器是否收到了请求吗？",
      ],
      [
        "Among the peers, kill B before the start. Then kill D too.",
        "在点对点场景中，开始前先让 B 宕机；再试试连 D 一起宕机。",
      ],
      [
        "In the queue, drop the Ack, and watch the message arrive twice.",
        "在消息队列场景中丢弃 Ack，观察同一条消息被投递两次。",
      ],
    ],
    production: [
      "Althing's server has clients, its nodes are peers, and its queues deliver at least once. The three scenes here are small models; the later chapters run the server's and the library's own code.",
      "Althing 的服务端面向客户端，节点之间彼此对等，消息队列保证至少投递一次。本章的三个场景只是简化模型，后续章节运行的才是服务端和库的真实代码。",
    ],
  },
  {
    title: ["CAP", "CAP 定理"],
    scenes: [["scene=cap", ["Cut the network", "切断网络"]]],
    explanation: [
      [
        "Three nodes keep copies of one value, x. The scene writes x=1, cuts C off, and writes x=2 to the other two. Then C is asked for x, and has two choices.",
        "三个节点各存一份 x。场景先写入 x=1，然后隔离 C，再向另外两个节点写入 x=2。这时有人向 C 读取 x，它有两种选择。",
      ],
      [
        "C can answer from its own copy. That local read is available, and stale: it returns 1, although the write of 2 has been acknowledged.",
        "C 可以直接用本地副本回答。这种本地读始终可用，但读到的是旧值：x=2 明明已经写入成功，它却返回 1。",
      ],
      [
        "Or C can insist on checking with a majority. That read is linearizable, which means that it never returns anything older than the last acknowledged write. But C cannot reach a majority, so it gives no value.",
        "C 也可以坚持先向多数派核实。这种读是线性一致的，绝不会返回比最近一次成功写入更旧的值。可是 C 联系不上多数派，只能不给结果。",
      ],
      [
        "The CAP theorem says that there is no third choice. During a partition, a node on the small side is either consistent or available. The majority side stays both.",
        "CAP 定理说的就是：没有第三种选择。发生分区时，少数派一侧的节点要么保一致，要么保可用；多数派一侧则不受影响。",
      ],
    ],
    corrections: [
      [
        "“Pick two of the three.” Partitions are not a choice. The choice is what to give up while one lasts, and each request can make it anew.",
        "“三选二”：分区并不是可选项。真正要选的是分区期间放弃什么，而且每个请求都可以有不同的选择。",
      ],
      [
        "“Consistent means that all nodes have the same data at the same time.” They never do. It means that clients cannot see the difference.",
        "“一致性就是所有节点同一时刻数据相同”：这永远做不到。一致性指的是客户端观察不到副本之间的差异。",
      ],
    ],
    experiments: [
      [
        "Watch the three reads at the end: local at C, linearizable at C, and linearizable at A.",
        "留意最后三次读取：C 的本地读、C 的一致读和 A 的一致读。",
      ],
      ["Reconnect C, and read there again.", "让 C 重连，再向它读一次。"],
      ["Cut off the leader instead, and write to it.", "改为隔离领导者，然后向它写入。"],
    ],
    production: [
      "Althing's reads are linearizable by default. A serializable read is the local one.",
      "Althing 默认提供线性一致读；serializable 读就是这里的本地读。",
    ],
  },
  {
    title: ["BASE", "BASE 理论"],
    scenes: [["scene=base", ["Stale, then caught up", "先落后，再追上"]]],
    explanation: [
      [
        "BASE names the other side of CAP: keep answering, and let the copies catch up later.",
        "BASE 是 CAP 的另一种取舍：先保证能回答，副本之间的差异留待以后追平。",
      ],
      [
        "Basically available: D and E are cut off, and still answer local reads. Soft state: their copies lag, and change later without a new write. Eventually consistent: once the network heals and the writes stop, all five have the same x.",
        "基本可用：D 和 E 被隔离后仍能响应本地读。软状态：它们的副本暂时落后，之后即使没有新的写入也会变化。最终一致：网络恢复且写入停止后，五个节点的 x 终将相同。",
      ],
      [
        "Here only reads are relaxed. Writes still pass through one leader, so the copies can lag and cannot conflict. A store that also takes writes on both sides needs a rule to merge them.",
        "这里放宽的只有读。写入仍然经过唯一的领导者，所以副本只会落后，不会冲突。如果分区两侧都接受写入，就还需要一套合并冲突的规则。",
      ],
    ],
    corrections: [
      [
        "“Eventually means soon.” It has no time limit. While a partition lasts, a copy stays stale.",
        "“最终一致就是很快一致”：“最终”没有时间上限。只要分区还在，副本就一直是旧的。",
      ],
    ],
    experiments: [
      [
        "Compare the two local reads at E, before and after the network heals.",
        "对比网络恢复前后 E 的两次本地读。",
      ],
      [
        "Cut off E and write. Read locally at A, and then at E: the value goes back in time.",
        "隔离 E 后写入，先在 A 本地读，再到 E 本地读：值“倒退”了。",
      ],
    ],
    production: [
      "Caches, search indexes and Althing's outbox work this way. A lock or a balance must not.",
      "缓存、搜索索引和 Althing 的发件箱都是这样工作的；锁和账户余额则不能这样做。",
    ],
  },
  {
    title: ["2PC", "两阶段提交"],
    scenes: [
      ["scene=2pc", ["All vote yes", "全票赞成"]],
      ["scene=2pc-blocks", ["The coordinator dies", "协调者宕机"]],
    ],
    explanation: [
      [
        "A transaction has changed three databases, and must commit in all or in none. Two-phase commit lets one coordinator, A, decide.",
        "一个事务修改了三个数据库，必须全部提交或全部回滚。两阶段提交（2PC）把决定权交给唯一的协调者 A。",
      ],
      [
        "In phase one, A sends Prepare. Each participant writes its changes to disk, keeps its locks, and votes. A yes is a promise that it can commit, even after a crash.",
        "第一阶段，A 发出 Prepare。每个参与者把修改写入磁盘，继续持有锁，然后投票。投赞成票就是承诺：即使崩溃重启，我也能提交。",
      ],
      [
        "In phase two, A decides: commit if all have voted yes, and abort otherwise. The transaction is committed at the moment when that decision is on the disk of A.",
        "第二阶段，A 作出决定：全票赞成就提交，否则中止。提交决定写入 A 的磁盘的那一刻，事务就算提交了。",
      ],
      [
        "Between its yes and the decision, a participant is in doubt. It may neither commit nor abort, so if A dies then, it waits with its locks held.",
        "从投出赞成票到得知决定之间，参与者既不能提交也不能中止。如果 A 恰在此时宕机，它就只能持着锁一直等。",
      ],
    ],
    corrections: [
      [
        "“2PC keeps replicas consistent.” It makes different databases commit together, and needs all of them. Copies of the same data use consensus, which needs a majority.",
        "“2PC 用来保证副本一致”：它解决的是不同数据库一起提交的问题，缺一个都不行。同一份数据的多个副本应使用共识算法，只需多数派即可。",
      ],
    ],
    experiments: [
      ["Before the first step, select C and have it refuse.", "在第一步之前选中 C，让它拒绝。"],
      [
        "In the second scene, start A again. It has no commit record, so all abort.",
        "在第二个场景中重新启动 A：它没有提交记录，于是全部中止。",
      ],
      [
        "Drop a Decide message. Does any party decide differently?",
        "丢弃一条 Decide 消息。会有人作出不同的决定吗？",
      ],
    ],
    production: [
      "Althing's transactions run this state machine over PostgreSQL and MySQL. The decision can be stored in a replicated cluster, so it outlives its coordinator.",
      "Althing 的事务功能用这个状态机协调 PostgreSQL 和 MySQL。提交决定可以存入多副本集群，协调者宕机也不会丢失。",
    ],
  },
  {
    title: ["3PC", "三阶段提交"],
    scenes: [
      ["scene=3pc", ["Survives a crash", "扛得住宕机"]],
      ["scene=3pc-splits", ["Splits in a partition", "分区时脑裂"]],
      ["scene=3pc-quorum", ["With a quorum", "加上多数派"]],
    ],
    explanation: [
      [
        "Three-phase commit adds a round between the votes and the decision. PreCommit tells each site that all have voted yes, before any site commits.",
        "三阶段提交（3PC）在投票和决定之间增加一轮：在任何节点提交之前，先用 PreCommit 告诉大家“全票赞成”。",
      ],
      [
        "Now the survivors can finish without the coordinator. If one of them has pre-committed, they commit. If none has, the coordinator cannot have committed, so they abort.",
        "这样，即使协调者宕机，剩下的节点也能自行收尾：只要有一个已预提交，就提交；如果都没有，说明协调者不可能已经提交，于是中止。",
      ],
      [
        "That reasoning takes a silent site for a dead one. In a partition it is alive. A pre-commits, is cut off, and commits; the others have seen no PreCommit, and abort.",
        "这个推理默认“没有回应就是宕机”。可是分区时对方还活着：A 预提交后被隔离，随即自行提交；其他节点没见过 PreCommit，于是中止。",
      ],
      [
        "The quorum form lets only a majority decide. The same partition then leaves A waiting, and it learns the outcome when the network heals.",
        "多数派版本规定只有多数派才能作决定。同样的分区下，A 只能等待，网络恢复后再得知结果。",
      ],
    ],
    corrections: [
      [
        "“3PC is an improved 2PC.” It trades blocking for wrong results in a partition, and costs another round. No protocol is both safe and never blocked when the network can split.",
        "“3PC 是 2PC 的改进”：它少了阻塞，却会在分区时得出错误结果，还多一轮通信。只要网络可能分区，就没有既安全又永不阻塞的协议。",
      ],
    ],
    experiments: [
      [
        "Play the second and third scenes. They have the same fault, and only the rule differs.",
        "依次播放第二、三个场景：故障完全相同，区别只在规则。",
      ],
      [
        "With the quorum, cut off two of the four sites, so that no side has a majority.",
        "在多数派版本中隔离四个节点中的两个，让两侧都不够多数。",
      ],
    ],
    production: [
      "Hardly any system runs 3PC. Systems replicate the decision of 2PC instead, as Althing does.",
      "几乎没有系统真正使用 3PC。通行的做法是把 2PC 的决定存成多副本，Althing 也是如此。",
    ],
  },
  {
    title: ["Locks", "分布式锁"],
    scenes: [
      ["scene=lock", ["Without a token", "不检查令牌"]],
      ["scene=lock-fenced", ["With a fencing token", "检查 fencing token"]],
    ],
    explanation: [
      [
        "A lock service, L, lets one client at a time write to a store, S. The holder may crash, so the lock has a lease, and is free when that expires.",
        "锁服务 L 保证同一时刻只有一个客户端写存储 S。持锁者可能崩溃，所以锁带有租约，到期自动释放。",
      ],
      [
        "A holder that is only paused looks the same as one that has crashed. A is paused, its lease expires, and B takes the lock and writes. Then A resumes, still believes that it holds the lock, and overwrites the work of B.",
        "但被挂起的持锁者和崩溃的看上去一模一样。A 被挂起，租约到期，B 拿到锁并写入。随后 A 恢复运行，以为自己仍然持锁，覆盖了 B 的数据。",
      ],
      [
        "Checking the lock just before the write does not help, because the pause can come after the check.",
        "写之前再检查一次锁也没有用，因为挂起可能恰好发生在检查之后。",
      ],
      [
        "The fix is in the store. Each grant has a fencing token, which is greater than all before it. The store remembers the highest that it has seen, and rejects lower ones. Two clients can still believe that they hold the lock, but it does no harm.",
        "解决办法在存储这一侧：每次加锁都附带一个单调递增的令牌（fencing token），存储记住见过的最大令牌，拒绝更小的。两个客户端仍可能同时自认持锁，但不会再造成破坏。",
      ],
    ],
    corrections: [
      [
        "“A lock in a database, Redis or ZooKeeper keeps two nodes from writing at once.” None of them can do that alone. They differ only in how they notice a dead holder.",
        "“用数据库、Redis 或 ZooKeeper 加锁就不会并发写”：单靠锁，哪一种都做不到。它们的区别只在于如何发现持锁者已经失效。",
      ],
    ],
    experiments: [
      [
        "Compare the tokens that S has accepted in the two scenes.",
        "对比两个场景中 S 接受的令牌顺序。",
      ],
      [
        "After the scene ends, have A begin again, and delay its Write twice while B takes the lock.",
        "场景结束后让 A 再次发起，把它的 Write 延迟两次，同时让 B 去加锁。",
      ],
    ],
    production: [
      "Every Althing lock has such a token, on every engine. Here it is a revision of the server's keyspace; the clients and the store are models.",
      "Althing 的锁在所有后端上都带有这样的令牌。场景中的令牌就是服务端键值存储的版本号，客户端和存储则是简化模型。",
    ],
  },
  {
    title: ["Transactions", "分布式事务"],
    scenes: [
      ["scene=saga", ["An order succeeds", "下单成功"]],
      ["scene=saga-refused", ["Shipping refuses", "发货失败"]],
    ],
    explanation: [
      [
        "An order reserves stock, takes the payment and books the shipping, in three services. They cannot hold locks for one another, so 2PC does not fit.",
        "一笔订单要在三个服务中分别扣库存、收款和安排发货。服务之间不可能替对方一直持锁，所以不适合用 2PC。",
      ],
      [
        "A saga runs the steps one after another, and each commits at once. If a step is refused, the coordinator undoes the steps in reverse order, each by a compensating call.",
        "Saga 依次执行各个步骤，每一步立即提交。某一步被拒绝时，协调者按相反的顺序调用补偿操作，逐步撤销。",
      ],
      [
        "The coordinator records its progress, and repeats a call until it has an answer. So every service must treat a repeated call as one, and must refuse a call that arrives after its own compensation.",
        "协调者会记录进度，并反复调用直到得到答复。因此每个服务都必须幂等，还要拒绝比补偿操作更晚到达的调用。",
      ],
      [
        "Nothing blocks, and nothing is hidden either: others can see a payment that is refunded a moment later.",
        "Saga 不会阻塞，但也没有隔离性：别人可能看到一笔随后就被退回的付款。",
      ],
    ],
    corrections: [
      [
        "“A message queue gives a distributed transaction.” Only if the message is stored in the same local transaction as the change, which is the outbox pattern, and the consumer drops duplicates.",
        "“用消息队列就能实现分布式事务”：前提是消息与业务数据在同一个本地事务中写入（即发件箱模式），并且消费者会去重。",
      ],
    ],
    experiments: [
      ["Drop a Done message, and see the call repeated.", "丢弃一条 Done 消息，观察调用被重试。"],
      ["Kill S in the middle, and start it again.", "中途让 S 宕机，再重新启动。"],
    ],
    production: [
      "Althing's saga coordinator runs this state machine over HTTP services. The library also has TCC, and an outbox with an inbox.",
      "Althing 的 Saga 协调器用这个状态机编排 HTTP 服务；库中还提供 TCC 以及发件箱和收件箱。",
    ],
  },
];
