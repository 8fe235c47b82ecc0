# Settings of jindou, all with their defaults. Take the # off a line to change it.
#
# Every key can be set by an environment variable instead, which wins over this file: WK_ and
# the key in upper case with _ for each dot, cluster.nodeId = WK_CLUSTER_NODEID. Keys are read in
# any case. For text, numbers and durations an empty value or 0 means: not set. Durations: 500ms,
# 60s, 2h, 30d. Sizes: bytes, or 64KiB, 4MiB, 1GiB. Lists: YAML lists, or one text with blanks
# between the items. `jindou config` prints what is in force and where it came from.

# closed: the defaults are those of a server on the internet, and it does not start while something is missing; each setting still wins
# (open, closed)
#profile: open

# release: log level info; debug: log level debug. It does not turn on token checks
# (debug, release, bench, test)
#mode: debug

# folder of everything this node keeps; empty: $HOME/wukongim
#rootDir: ""

# folder of the databases; empty: {rootDir}/data
#dataDir: ""

# client TCP listener
#addr: tcp://0.0.0.0:5100

# client WebSocket listener
#wsAddr: ws://0.0.0.0:5200

# client WebSocket listener with TLS, by custom wss://0.0.0.0:5210; empty: off
#wssAddr: ""

wssConfig:
  # PEM file of the certificate chain for wssAddr; read again when it changes, and on SIGHUP
  #certFile: ""

  # PEM file of its private key
  #keyFile: ""

# own: addr and wsAddr speak TLS, too, with the certificate of wssConfig; gateway: one in front has it; none: clients connect without
# (own, gateway, none)
#clientTls: none

# HTTP API listener
#httpAddr: 0.0.0.0:5001

# origins such as https://app.example.com whose pages may call the HTTP API from a browser; *: all
#corsOrigins: ["*"]

# CONNECT must carry the token that /user/token stored
#tokenAuthOn: false

clientJwt:
  # PEM or JWKS file, or https address of a JWKS, whose keys sign the JWTs that clients may show instead of a stored token; tokenAuthOn is true then unless it is set
  #keys: ""

  # iss that they must have; empty: any
  #issuer: ""

  # aud that they must have; empty: those with one are refused
  #audience: ""

  # claim that is the client's uid
  #uidClaim: sub

  # claim with the device flag for which alone the token is good; a token without it is good for all
  #deviceFlagClaim: device_flag

  # claim with the level of the device: 1 master, 0 or none slave
  #deviceLevelClaim: device_level

  # claim with the end of token and session, in Unix seconds
  #expiryClaim: exp

# uid of the super user
#managerUID: ____manager

# when set, every API request needs the header `token` with it; empty: the API is open
#managerToken: ""

# payloads travel unencrypted; most SDKs do not work with that
#disableEncryption: false

# refuse JSON-RPC on the client ports
#disableJSONRPC: false

# /message/sync and its ack answer an empty success
#disableCMDMessageSync: false

# answers of /message/send and EVENTs have message_idstr beside message_id, a number that JavaScript rounds
#messageIdstrOn: false

# true: person channels do not look at allow lists
#whitelistOffOfPerson: true

# a session that sends nothing for so long is closed
# (1s to 720h)
#connIdleTime: 3m

# /stress/* routes and their page; unlike v2.2.5 it never switches token checks off
#stress: false

# addresses such as http://10.0.0.9:9466 of the testers that they may call; empty: none
#stressTesters: []

# profiling routes below /debug/ on the API port
# (not served by this version)
#pprofOn: false

# URL of a v1 server to import from at start
# (not served by this version)
#oldV1Api: ""

# where that import begins
# (not served by this version)
# (message, user, channel)
#migrateStartStep: message

# addresses or CIDR blocks whose PROXY header, X-Forwarded-For and X-Real-IP are believed; empty: loopback and private ones
#trustedProxies: []

# how shards wait for sockets; auto: io_uring where the kernel allows it
# (auto, io_uring, epoll)
#driver: auto

# threads that own connections and channels; 0: one per core, of 4 and more one is left to the storage lanes; the rings between them take up to 128 MiB
# (0 to 1024)
#shards: 0

# bind each shard to one CPU; auto: when there are as many shards as CPUs that this process may use, or as many as shards: 0 gives
# (auto, always, never)
#pinning: auto

# what an acknowledgement waits for; fsync: on disk at a majority of replicas
# (fsync)
#durability: fsync

external:
  # address that /route names where the ones below are empty; empty: that of the listener, or, if it listens on all, the first private IPv4 of this machine, or its first one
  #ip: ""

  # take external.ip from ./external_ip.txt when it is empty
  #autoGetExternalIP: false

  # tcp_addr of /route, without scheme; empty: {ip}:{port of addr}
  #tcpAddr: ""

  # ws_addr of /route; empty: ws://{ip}:{port of wsAddr}
  #wsAddr: ""

  # wss_addr of /route; empty: wss://{ip}:{port of wssAddr} when that is on
  #wssAddr: ""

  # manager address shown by /varz; empty: {ip}:{port of manager.addr}
  #managerAddr: ""

  # API URL given to the demo; empty: http://{ip}:{port of httpAddr}
  #apiUrl: ""

intranet:
  # tcp_addr of /route?intranet=1
  #tcpAddr: ""

logger:
  # 0: by mode, 1 debug, 2 info, 3 warn, 4 error, or the word
  # (0 to 4)
  #level: 0

  # lines on stdout; auto: text on a terminal, else JSON
  # (auto, json, text)
  #format: auto

  # folder of log files, relative to rootDir
  #dir: logs

  # add file and line of the code
  #lineNum: false

  # one line in trace.log for each step of a message
  #traceOn: false
  loki:
    # only shown by /varz/setting
    #url: ""

    # not used
    #username: ""

    # not used
    #password: ""

manager:
  # serve the manager's API and /metrics; its pages are not in this version
  #on: true

  # their listener
  #addr: 0.0.0.0:5300

metrics:
  # a listener for /metrics alone, which the manager port then shows to log-ins only; empty: none
  #addr: ""

  # wanted by /metrics as Authorization: Bearer; empty: everybody reads it
  #token: ""

demo:
  # serve the chat demo
  #on: true

  # its listener
  #addr: 0.0.0.0:5172

auth:
  # manager users, USER:PASSWORD:* or USER:PASSWORD:[RESOURCE:ACTIONS,…]
  #users: ["guest:guest:[*:r]"]

jwt:
  # key of manager log-ins, equal on all nodes; empty: a random one, made once and kept by the cluster
  #secret: ""

  # how long a manager log-in lasts
  # (1m to 87600h)
  #expire: 30d

  # issuer named in it
  #issuer: wukongim

channel:
  # offline webhooks gzip their uid list above so many uids; 0: never
  # (0 or more)
  #subscriberCompressOfCount: 0

  # channel of command messages that are not stored
  # (not served by this version)
  #onlineCmdChannelId: systemcmdonline

conversation:
  # keep recent conversations
  # (not served by this version)
  #on: true

  # recent conversations that a sync returns at most
  # (1 to 1000000)
  #userMaxCount: 1000

  # a sync returns conversations with the system account, too: without them nobody who was away sees a message to a person that names no from_uid
  #systemOn: false

messageRetry:
  # a RECV without RECVACK is sent again after so long
  # (1s to 24h)
  #interval: 60s

  # how often that is looked at
  # (100ms to 24h)
  #scanInterval: 30s

  # and how many times it is sent again
  # (1 to 255)
  #maxCount: 5

tag:
  # an unused plan of a channel's receivers is dropped after so long
  # (not served by this version)
  # (1s to 720h)
  #expire: 20m

customerService:
  # uids that end so need no token; here an empty text means that all need one
  #visitorsSuffix: ___vstr

  # false: all uids need a token, whatever their ending
  #visitorsOn: true

webhook:
  # URL that events are posted to
  #httpAddr: ""

  # ip:port of a gRPC receiver; wins over httpAddr
  #grpcAddr: ""

  # msg.notify events are collected for so long
  # (1ms to 1h)
  #msgNotifyEventPushInterval: 500ms

  # messages in one msg.notify event
  # (1 to 100000)
  #msgNotifyEventCountPerPush: 100

  # tries of one event that the receiver refuses; those of msg.notify are then tried one by one, and on, up to outboxTimeMax
  # (1 or more)
  #msgNotifyEventRetryMaxCount: 5

  # events wanted: msg.offline, msg.notify, user.onlinestatus; empty: all
  #focusEvents: []

  # msg.offline says how many messages each of its recipients, if they are at most 1000, has not read in all conversations: unread, by uid
  #unreadOn: false

  # signs events over HTTP: X-Jindou-Signature is the hexadecimal HMAC-SHA256 of X-Jindou-Timestamp (Unix seconds), a dot and the body; empty: unsigned
  #secret: ""

  # events that wait on disk for the receiver, in bytes, an equal share for each slot; beyond it the oldest are given up; equal on all nodes
  # (1MiB to 1024GiB)
  #outboxMax: 1GiB

  # and for how long they wait
  # (1s to 720h)
  #outboxTimeMax: 24h

# PEM file of authorities that HTTPS webhooks and datasources are believed by, beside those of the system
#caFile: ""

datasource:
  # URL of a back end that is asked once for the system accounts; those of the API count, too
  #addr: ""

agent:
  webhook:
    # URL that messages of agent channels are posted to
    #httpAddr: ""

    # messages in one such post
    # (1 to 100000)
    #maxPushCount: 50

hooks:
  # URL that judges what clients send before it is stored: it lets pass, changes or refuses; empty: nobody
  #beforeSend: ""

  # signs these calls as webhook.secret does events; empty: unsigned
  #secret: ""

  # a message waits so long for the verdict
  # (10ms to 10s)
  #timeout: 1s

  # channel types in which messages go on when there is no verdict, * for all; in others SENDACK says 15 and the client may send again
  #openFor: []

  # file of words that are looked for in what clients send, one a line; read again when it changes
  #words: ""

  # what becomes of them: mask: a star for each character; refuse: SENDACK says 11
  # (mask, refuse)
  #wordsAction: mask

plugin:
  # all plugins together have so long to judge a message
  # (1ms to 1h)
  #timeout: 1s

  # unix socket for plugins, open from the start on; empty: $HOME/.wukong/run/wukongim.sock, as soon as there is a plugin
  #socketPath: ""

  # URLs of plugins to install; ${os} and ${arch} are replaced
  #install: []

  # managers with the right pluginInstall may install programs on this node; files from other nodes are taken only with cluster.secret or cluster.tls
  #uploadOn: false

cluster:
  # this node's number, different on every node
  # (1 to 1023)
  #nodeId: 1001

  # listener for other nodes
  #addr: tcp://0.0.0.0:11110

  # host:port at which other nodes reach this one; without it a single node cannot grow
  #serverAddr: ""

  # base URL of this node's HTTP API for other nodes
  #apiUrl: ""

  # members at the first start, ID@HOST or ID@HOST:PORT (11110 when left out), this node included; empty: a single node
  #initNodes: []

  # a member to join through, ID@HOST:PORT
  #seed: ""

  # proxy: holds connections, no data; refused by this version
  # (replica, proxy)
  #role: replica

  # shared by all nodes, which prove to each other that they know it; empty: drawn at the first start and kept by the cluster, and whoever reaches cluster.addr can join
  #secret: ""

  # hash buckets; fixed once a cluster has started
  # (1 to 4096)
  #slotCount: 64

  # Raft groups that share the slots of a new cluster; 0: three for each shard of this node, at least 16
  # (0 to 4096)
  #groupCount: 0

  # copies of each slot; 0: follows the number of nodes (1, 2, 3, 3, then 5)
  # (0 to 7)
  #slotReplicaCount: 0

  # copies of a channel; a channel lives in its slot, so the larger of the two counts
  # (0 to 7)
  #channelReplicaCount: 0

  # a node that is silent for 1.5 s is taken for dead, whatever is set here
  # (not served by this version)
  # (0 to 3000)
  #pongMaxTick: 0

  # a send or request waits so long for the leader of its slot; more than 5 s count as 5 s
  # (100ms to 1h)
  #reqTimeout: 10s

  # an idle channel leaves memory after so many 100 ms
  # (not served by this version)
  # (1 or more)
  #channelDestoryAfterIdleTick: 3600
  tls:
    # PEM file of this node's certificate chain, which names the host of cluster.serverAddr and serves for servers and clients; with keyFile and caFile nodes speak TLS, on all nodes or none
    #certFile: ""

    # PEM file of its private key
    #keyFile: ""

    # PEM file of the CA that every node's certificate must come from
    #caFile: ""

    # each certificate must have the URI jindou://node/ID of its node among its alternative names; false: those without such a URI are good for every node
    #nodeIdOn: false

trace:
  # base URL of the Prometheus that the manager's charts ask for more than a day
  #prometheusApiUrl: ""

  # kept, no effect
  #serviceName: wukongim

  # kept, no effect
  #serviceHostName: ""

limits:
  # memory budget of this node's queues, at least 256MiB per shard; 0: a quarter of the cgroup limit or RAM, at most 1GiB per shard
  # (1MiB to 1024GiB)
  #queueMemoryMax: 0

  # unsent bytes of one connection; a slower reader is disconnected
  # (64KiB to 1GiB)
  #connectionOutputMax: 4MiB

  # unsent bytes of all connections; above it the slowest readers go first; 0: its share of queueMemoryMax
  # (1MiB to 1024GiB)
  #outputTotalMax: 0

  # one HTTP request body
  # (64KiB to 1GiB)
  #httpBodyMax: 32MiB

  # client connections of this node; the limit of open files may allow fewer
  # (1 or more)
  #connectionMax: 200000

  # client connections of one address, behind trustedProxies of the address that they tell; 0: no limit
  # (0 or more)
  #connectionPerIpMax: 0

  # connections of one uid, on all nodes
  # (1 or more)
  #connectionPerUserMax: 1024

  # a new connection must begin its CONNECT in this time
  # (100ms to 10m)
  #connectDeadline: 2s

  # and has its answer in this time after it
  # (100ms to 10m)
  #authDeadline: 4s

  # SENDs per second of one connection; 0: no limit
  # (0 or more)
  #sendRateMax: 0

  # SENDs per second of one uid on this node, system accounts left out; 0: no limit
  # (0 to 1000000)
  #sendRatePerUserMax: 0

  # the same of one address; 0: no limit
  # (0 to 1000000)
  #sendRatePerIpMax: 0

  # SENDs per second to one channel, those of back ends and system accounts left out; 0: no limit
  # (0 to 1000000)
  #sendRatePerChannelMax: 0

  # messages of one slot that wait for the log; above it SENDs are refused and may be retried
  # (64KiB to 8MiB)
  #accumulatorMax: 4MiB

  # rows that wait for the state store; above it the log takes no more; 0: its share of queueMemoryMax
  # (1MiB to 64GiB)
  #stateQueueMax: 0

  # channels, members and conversations that one shard keeps in memory
  # (1MiB to 1024GiB)
  #cacheMax: 128MiB

  # messages per slot whose client_msg_no is remembered, by the slot's leader
  # (1 to 16777216)
  #dedupeCountMax: 16384

  # and for how long
  # (1s to 168h)
  #dedupeTimeMax: 15m

  # one uid; equal on all nodes
  # (64 to 16KiB)
  #uidMax: 4KiB

  # one channel id as a client writes it; equal on all nodes
  # (64 to 32KiB)
  #channelIdMax: 8KiB

  # uids in one HTTP request
  # (1 or more)
  #membersPerRequestMax: 100000

  # SIGTERM: handing over and what is under way may take so long; the process ends within 1 s more
  # (100ms to 1h)
  #drainTimeMax: 8s

batch:
  # a slot's waiting messages become a log entry at this size
  # (1KiB to 16MiB)
  #sizeMax: 64KiB

storage:
  # blocks of the state store kept in memory
  # (1MiB to 1024GiB)
  #cacheMax: 32MiB

  # the state store is made durable so often; until then the log has what it lacks
  # (100ms to 1h)
  #persistInterval: 5s

  # free disk space below which new data is rejected; 0: 5% of the file system, between 1GiB and 2GiB, at most half of it
  # (16MiB to 1024GiB)
  #diskReserve: 0

# Also accepted, so that files of v2.2.5 need no change, and without effect:
# logger.traceMaxMsgCount auth.on auth.kind auth.superToken channel.cacheCount
# channel.createIfNoExist tmpChannel.suffix tmpChannel.cacheCount conversation.syncInterval
# conversation.syncOnce conversation.cacheExpire conversation.bytesPerSave
# conversation.savePoolSize conversation.workerNum conversation.workerScanInterval
# messageRetry.workerCount datasource.channelInfoOn cluster.tickInterval
# cluster.heartbeatIntervalTick cluster.electionIntervalTick cluster.channelReactorSubCount
# cluster.slotReactorSubCount ginMode eventPoolSize timingWheelTick timingWheelSize deadlockCheck
# db.shardNum db.memTableSize db.slotShardNum violent unitTest handlePoolSize deliveryMsgPoolSize
# userMsgQueueMaxSize goPool.* deliver.* reactor.* coreReactor.* streamCache.* poller.*
