<?php
// Predis in Sentinel mode. test_sentinel.py describes the arguments and the output.
// Predis 1.1 sends no password to a sentinel, so its nodes have no accounts.

require 'Predis/autoload.php';

$timeout = getenv('TIMEOUT_S') ? ['read_write_timeout' => getenv('TIMEOUT_S')] : [];
$sentinels = array_map(fn ($address) => "tcp://$address?" . http_build_query($timeout), array_slice($argv, 2));
$options = ['replication' => 'sentinel', 'service' => 'shop', 'parameters' => ['database' => 1] + $timeout];

$client = new Predis\Client($sentinels, $options);
for ($number = 0; ; $number++) {
    try {
        $client->set("app:predis:$number", $number);
        echo "written $number\n";
    } catch (Predis\PredisException $error) {
        echo "failed {$error->getMessage()}\n";
        $client = new Predis\Client($sentinels, $options); // a client never returns to a sentinel that has failed
    }
    usleep(20000);
}
