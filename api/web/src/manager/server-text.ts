// Translates the texts in responses. The API mixes WuKongIM's Chinese messages with English ones.

import { isChinese } from '../shared/language';
import { refusals } from './chinese';

const ENGLISH = new Map([
  ['没有权限', 'Permission denied.'],
  ['获取频道所在节点失败！', 'the slot has no leader'],
  ['数据格式有误！', 'malformed request'],
  ['新版本临时订阅者已不支持！', 'temporary subscribers are not supported'],
  ['节点不存在！', 'node not found'],
  ['压测机器不存在！', 'load tester not found'],
  ['请求压测机失败！', 'load tester request failed'],
  ['频道ID不能为空！', 'channel ID is required'],
  ['频道ID不合法！', 'invalid channel ID'],
  ['频道ID不能包含特殊字符！', 'channel ID contains a reserved character'],
  ['频道类型不能为0！', 'channel type is required'],
  ['频道类型错误！', 'invalid channel type'],
  ['订阅者不能为空！', 'members are required'],
  ['个人频道不支持添加订阅者！', 'person channels have no members'],
  ['个人频道不支持此操作！', 'not supported for person channels'],
]);

type Pattern = [RegExp, string];

const TO_ENGLISH: Pattern[] = [
  [/^(\w+)不能为[空0]！?$/, '$1 is required'],
  [/^(\w+)不能包含特殊字符！$/, '$1 contains a reserved character'],
  [/^(添加|移除|更新|创建|获取).*失败！?$/, 'storage error'],
];

const TO_CHINESE: Pattern[] = [
  [/^slots? ([\d, ]+)$/, '槽位 $1'],
  [/^node (\d+) is unreachable$/, '无法连接节点 $1'],
  [/^request to node (\d+) timed out$/, '请求节点 $1 超时'],
  [/^shard (\d+) of this node is not responding$/, '该节点的分片 $1 没有响应'],
  [/^rejected sends$/, '被拒绝的发送'],
  [/^rejected sends of node (\d+)$/, '节点 $1 上被拒绝的发送'],
  [/^scan timed out after (\d+) s$/, '扫描在 $1 秒后超时'],
  [/^(\w+) is longer than (\d+) bytes$/, '$1 超过 $2 字节'],
  [/^(\w+) must be (\d+) to (\d+)$/, '$1 必须在 $2 到 $3 之间'],
  [/^(".*") is not listed in stressTesters$/, '$1 不在 stressTesters 中'],
  [/^(\w+) (?:is|are) required$/, '$1 不能为空'],
  [/^too many (\w+) entries in one request \(limit (\d+)\)$/, '一次请求中的 $1 过多（上限 $2）'],
  [/^at most (\d+) testers can be registered$/, '最多只能添加 $1 台压测机'],
  [/^there is no node (\d+)$/, '节点 $1 不存在'],
  [/^node (\d+) was removed from the cluster$/, '节点 $1 已被移出集群'],
  [/^the disk of node (\d+) is stalled$/, '节点 $1 的磁盘无响应'],
  [/^(\d+) commands, (\d+) bytes$/, '$1 条命令，$2 字节'],
];

const [texts, patterns] = isChinese ? [new Map(Object.entries(refusals)), TO_CHINESE] : [ENGLISH, TO_ENGLISH];

function clause(text: string): string {
  const pattern = patterns.find(([expression]) => expression.test(text));
  return texts.get(text) ?? (pattern ? text.replace(...pattern) : text);
}

/** An error message in the reader's language. Unknown parts are kept. */
export const said = (message: string): string => texts.get(message) ?? message.split(': ').map(clause).join(': ');

/** Whether a request timed out, which leaves its outcome open. */
export const isTimeout = (message: string): boolean => /deadline exceeded|timed out/.test(message);

/** The reader's half of a name such as `办公 · Office`. */
export const localName = (name: string): string => name.split(' · ').at(isChinese ? 0 : -1) ?? name;
