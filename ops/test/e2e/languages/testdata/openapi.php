<?php
// Usage: php openapi.php URL
// Makes every call of LockService with a client that was generated from openapi.yaml into the directory php.
namespace OpenAPI\Client\Model;

require 'GuzzleHttp/autoload.php';
spl_autoload_register(function (string $class) {
    require strtr($class, ['OpenAPI\\Client' => 'php/lib', '\\' => '/']) . '.php';
});

function expect($want, $got): void {
    if ($want !== $got) throw new \Exception('got ' . json_encode($got) . ', want ' . json_encode($want));
}

$api = new \OpenAPI\Client\Api\DefaultApi(null, (new \OpenAPI\Client\Configuration())->setHost($argv[1]));
$open = fn($client) => [
    'session_id' => $api->openSession(new OpenSessionRequest(['client' => $client, 'ttl_ms' => 600000]))->getSessionId(),
];
[$session, $other] = [$open('php'), $open('other')];

$lock = ['name' => 'php/strict'];
expect('', $api->describe($lock['name'])->getMode());
$grant = $api->acquire(new AcquireRequest($session + $lock));
$hold = $lock + ['token' => $grant->getToken()];
expect(true, $api->checkToken(new CheckTokenRequest($hold))->getCurrent());
expect(['php/free'], $api->findFree(new FindFreeRequest(['names' => [$lock['name'], 'php/free']]))->getFree());
$byName = new KeepAliveRequest($session + ['holds' => [new HoldRef($hold)]]);
expect('held', $api->keepAlive($byName)->getHolds()[0]->getState());
$byTag = new KeepAliveRequest($session + ['tags' => [$grant->getTag() => 0]]);
expect([$grant->getTag()], $api->keepAlive($byTag)->getRenewedTags());
expect($hold['token'], $api->callList('php/')->getLocks()[0]->getToken());

$wait = $other + $lock + ['seq' => 1];
expect(true, $api->acquire(new AcquireRequest($wait + ['poll' => true, 'wait_ms' => 1]))->getQueued());
$api->cancel(new CancelRequest($wait));
$api->closeSession(new CloseSessionRequest($other));
$api->release(new ReleaseRequest($hold));
expect('lost', $api->keepAlive($byName)->getHolds()[0]->getState());

$lock = ['name' => 'php/fast', 'tier' => 'fast'];
$hold = $lock + ['token' => $api->acquire(new AcquireRequest($lock + ['ttl_ms' => 600000]))->getToken()];
expect(8000, $api->extend(new ExtendRequest($hold))->getLeaseForMs());
$api->release(new ReleaseRequest($hold));

$lock = ['name' => 'php/minimum-hold'];
$token = $api->acquire(new AcquireRequest($session + $lock + ['min_hold_ms' => 600000]))->getToken();
$api->setMinHold(new SetMinHoldRequest($lock + ['token' => $token, 'seq' => 1, 'min_hold_ms' => 0]));
expect(1, $api->forceRelease(new ForceReleaseRequest($lock + ['reason' => 'test']))->getHoldsReleased());

$lock = ['name' => 'php/reserved', 'min_hold_ms' => 600000, 'reservation_key' => 7];
$token = $api->acquire(new AcquireRequest($session + $lock))->getToken();
$takeOver = new TakeOverRequest($lock + ['token' => $token, 'client' => 'on-call', 'reason' => 'test']);
expect($token, $api->takeOver($takeOver)->getReplaced()->getToken());

$lock = ['name' => 'php/counted'];
$api->acquire(new AcquireRequest($session + $lock + ['mode' => 'counted', 'limit' => 2]));
expect(3, $api->setLimit(new SetLimitRequest($lock + ['limit' => 3, 'reason' => 'test']))->getCurrent()->getLimit());
expect(3, $api->setLimit(new SetLimitRequest($lock + ['remove' => true, 'reason' => 'test']))->getPreviousLimit());
$id = $api->listSessions(new ListSessionsRequest(['client_prefix' => 'php']))->getSessions()[0]->getId();
expect(1, $api->revokeSession(new RevokeSessionRequest(['id' => $id, 'reason' => 'test']))->getHoldsReleased());
