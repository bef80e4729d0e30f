<?php
$wgSitename = 'Wiki';
$wgServer = WebRequest::detectServer();
$wgScriptPath = '';
$wgSecretKey = 'only for tests';

$wgDBtype = 'postgres';
$wgDBserver = getenv('DB_HOST');
$wgDBname = 'wiki';
$wgDBmwschema = 'mediawiki';
$wgDBuser = 'wiki';
$wgDBpassword = getenv('DB_PASSWORD');

$wgEnableUploads = true;
$wgFileExtensions[] = 'txt';
$wgGroupPermissions['*']['upload'] = true;
