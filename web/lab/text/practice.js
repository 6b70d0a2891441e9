// The chapter on a hand-written Redis lock, the missions, and the replay of a seed.

/** @type {import("../types.js").Chapter[]} */
export const PRACTICE = [
  {
    title: ["A Redis lock", "Redis 锁"],
    scenes: [["scene=redis-lock", ["The work outlasts the expiry", "任务比过期时间长"]]],
    explanation: [
      [
        "The usual first lock on Redis has two commands. SET with NX and an expiry takes it, in a loop until it succeeds. DEL releases it.",
        "最常见的 Redis 锁只有两条命令：循环执行带 NX 和过期时间的 SET 来加锁，用 DEL 解锁。",
      ],
      [
        "This scene models that program, and needs no fault to break it. The work takes 1.5 seconds, and the key expires after 1.2.",
        "本场景模拟的就是这个程序，不需要任何故障它就会出错：任务耗时 1.5 秒，而键 1.2 秒就过期。",
      ],
      [
        "It lacks renewal, so a second client gets the lock while A works, and A is not told. It lacks an owner check, so the DEL of A removes the lock of that client, and a third one starts.",
        "它没有续期，所以 A 还在工作时第二个客户端就拿到了锁，而 A 毫不知情。它也不检查持有者，所以 A 的 DEL 删掉的是别人的锁，第三个客户端又进来了。",
      ],
      [
        "It lacks a fencing token, so the store cannot reject a late write. And it lacks a queue, so the waiters poll, and any of them can win.",
        "它没有 fencing token，存储无法拒绝迟到的写入。它还没有等待队列，等待者只能轮询，谁抢到算谁的。",
      ],
    ],
    corrections: [
      [
        "“A longer expiry fixes it.” That makes the fault rarer, and makes every crash block the others for longer.",
        "“把过期时间调长就行”：这只能让问题少出现一些，而且每次崩溃都会让其他人等得更久。",
      ],
    ],
    experiments: [
      [
        "Step to the Release of A, and see whose lock it deletes.",
        "单步执行到 A 的 Release，看看它删掉的是谁的锁。",
      ],
      [
        "Pause A during its work, and resume it after another client has written.",
        "在 A 工作时把它挂起，等别的客户端写入之后再恢复。",
      ],
    ],
    production: [
      'On the same Redis, Althing\'s lock renews itself, reports its loss, checks its owner, serves waiters in order and has a token. In Python: with client.lock("report") as held.',
      '同样是 Redis，Althing 的锁会自动续期、通知锁失效、校验持有者、按先后顺序排队，并提供令牌。Python 中的写法是 with client.lock("report") as held。',
    ],
  },
  {
    title: ["Missions", "闯关"],
    scenes: [
      ["scene=two-leaders", ["Two leaders at once", "同时出现两个领导者"]],
      ["scene=lost-write", ["Lose an acknowledged write", "丢失已确认的写入"]],
      ["scene=split", ["Make 3PC split", "让 3PC 脑裂"]],
    ],
    explanation: [
      [
        "Each mission has a goal, which the page checks after every step. Select nodes and messages to act on them. You can always step back and try something else.",
        "每一关都有一个目标，页面会在每一步之后判定。选中节点或消息即可操作；随时可以后退，换一种办法重来。",
      ],
      [
        "Two leaders at once: make two running nodes believe that they lead. The code is correct, and still allows it. Look at their terms, and at which of them can commit.",
        "同时出现两个领导者：让两个运行中的节点都认为自己是领导者。代码没有错，但这种情况确实会发生。留意它们的任期，以及谁才能提交。",
      ],
      [
        "Lose an acknowledged write: have a write succeed, and a later read not see it. Correct Raft never allows that, so this mission runs a build with a planted bug: its leader commits entries that only it has.",
        "丢失已确认的写入：让一次写入成功，而之后的一致读却读不到它。正确的 Raft 绝不允许这种事，所以本关运行的是故意植入缺陷的版本：领导者会提交只有自己拥有的条目。",
      ],
      [
        "Make 3PC split: have one site commit and another abort.",
        "让 3PC 脑裂：让一个节点提交，另一个节点中止。",
      ],
    ],
    corrections: [],
    experiments: [
      [
        "Hint 1: a leader that is cut off soon steps down. One that is paused notices nothing.",
        "提示一：被隔离的领导者很快会主动卸任，被挂起的却什么也察觉不到。",
      ],
      [
        "Hint 2: write to a leader that is cut off, and read at its successor.",
        "提示二：向被隔离的领导者写入，再到它的继任者那里一致读。",
      ],
      [
        "Hint 3: separate a site that has pre-committed from those that have not.",
        "提示三：把已预提交的节点与尚未预提交的节点隔开。",
      ],
    ],
    production: null,
  },
  {
    title: ["Replay a seed", "重放种子"],
    scenes: [["seed=1", ["A random run", "一次随机运行"]]],
    explanation: [
      [
        "Althing's tests run thousands of simulated clusters, with crashes, partitions, failing disks and drifting clocks. One number, the seed, determines a whole run.",
        "Althing 的测试会运行成千上万个模拟集群，注入宕机、分区、磁盘故障和时钟漂移。整个过程完全由一个数字（种子）决定。",
      ],
      [
        "This page replays such a run with the same code, event by event. If a seed fails, althing sim reduces it to the fewest faults that it can find, and prints a link. The link opens at the violation, and you step back to its cause.",
        "本页用同一份代码逐个事件地重放这样的运行。某个种子失败时，althing sim 会尽量精简其中的故障并给出链接。链接直接定位到出错的那一步，往回退即可找到原因。",
      ],
    ],
    corrections: [],
    experiments: [
      [
        "Change the seed in the address. Add &protocol=paxos or &nodes=5.",
        "修改地址中的种子，或加上 &protocol=paxos、&nodes=5。",
      ],
      [
        "Add &bug=consensus.MiscountsQuorum and change the position to at=end, to see a checker catch a planted bug.",
        "加上 &bug=consensus.MiscountsQuorum，并把位置改为 at=end，看检查器如何抓住植入的缺陷。",
      ],
    ],
    production: null,
  },
];
