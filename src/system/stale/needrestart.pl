# Prints those of the units in the arguments that the administrator has exempted in needrestart's
# configuration, which is Perl. The first argument is the root directory.
use warnings;

our %nrconf = (override_rc => {}, blacklist_rc => []);
our $LOGPREF = '';
my ($root, @units) = @ARGV;

sub slurp { local (@ARGV, $/) = @_; return -e $ARGV[0] ? scalar <> : ''; }

# What packages ship is left out: lockkeeper has its own list.
my %shipped = slurp("$root/var/lib/dpkg/status") =~ m{^ (/etc/needrestart/\S+) ([0-9a-f]{32})}mg;
for my $file (grep { -f } "$root/etc/needrestart/needrestart.conf", sort glob("$root/etc/needrestart/conf.d/*.conf")) {
    my $path = substr($file, length $root);
    next if $path =~ m{/lockkeeper\.conf$};
    open(my $digest, '-|', 'md5sum', '--', $file) or die "md5sum: $!\n";
    next if ($shipped{$path} // '') eq substr(<$digest> // '-', 0, 32);
    eval slurp($file);
    die "$path: $@" if $@;
}
for my $unit (@units) {
    my @overrides = map { $nrconf{override_rc}{$_} } grep { $unit =~ /$_/ } keys %{ $nrconf{override_rc} };
    print "$unit\n" if (grep { !$_ } @overrides) || (grep { $unit =~ /$_/ } @{ $nrconf{blacklist_rc} });
}
